//! Validates the task specs that clients submit.

use std::collections::BTreeMap;

use crate::protocol::{CleanUp, EnvText, Refusal, StartTask};

/// The maximum size of a clean-up command and its environment, in bytes. Each write of the crash recovery file includes those of all tasks.
const CLEAN_UP_BYTES_MAX: usize = 16 * 1024;

pub(super) fn bad_spec(field: &str, reason: &str) -> Refusal {
    Refusal::BadSpec { field: field.to_owned(), reason: reason.to_owned() }
}

pub(super) fn check_argv(field: &str, argv: &[String]) -> Result<(), Refusal> {
    match argv.first() {
        None => Err(bad_spec(field, "it is empty")),
        Some(name) if name.is_empty() => Err(bad_spec(field, "its name is empty")),
        Some(_) if argv.iter().any(|argument| argument.contains('\0')) => {
            Err(bad_spec(field, "it contains a NUL byte"))
        }
        Some(_) => Ok(()),
    }
}

pub(super) fn check_signal(field: &str, signal: Option<i32>) -> Result<(), Refusal> {
    match signal.map(nix::sys::signal::Signal::try_from) {
        Some(Err(_)) => Err(bad_spec(field, "there is no signal with this number")),
        Some(Ok(_)) | None => Ok(()),
    }
}

pub(super) fn check_spec(order: &StartTask) -> Result<(), Refusal> {
    let spec = &order.spec;
    check_argv("command", &spec.argv)?;
    check_env("environment", &spec.env)?;
    check_signal("stop signal", spec.stop_signal)?;
    check_signal("release signal", spec.release_signal)?;

    if let Some(log) = &spec.log
        && (!log.path.starts_with('/') || log.path.contains('\0') || log.keep > 1000)
    {
        return Err(bad_spec("log", "it needs an absolute path, and may keep at most 1000 files"));
    }
    spec.clean_up.as_ref().map_or(Ok(()), check_clean_up)
}

fn check_env(field: &str, env: &BTreeMap<String, EnvText>) -> Result<(), Refusal> {
    let is_malformed =
        |name: &str, value: &str| name.is_empty() || name.contains(['=', '\0']) || value.contains('\0');
    match env.iter().find(|(name, value)| is_malformed(name, value.as_str())) {
        Some((name, _)) => {
            Err(bad_spec(field, &format!("the variable '{}' is malformed", name.escape_debug())))
        }
        None => Ok(()),
    }
}

pub(super) fn check_clean_up(clean_up: &CleanUp) -> Result<(), Refusal> {
    check_argv("clean-up command", &clean_up.argv)?;
    check_env("clean-up environment", &clean_up.env)?;
    if clean_up.timeout_ms == 0 {
        return Err(bad_spec("clean-up time", "the timeout must be greater than 0"));
    }

    let argv_bytes: usize = clean_up.argv.iter().map(String::len).sum();
    let env_bytes: usize = clean_up.env.iter().map(|(name, value)| name.len() + value.as_str().len()).sum();
    if argv_bytes + env_bytes > CLEAN_UP_BYTES_MAX {
        let reason = format!("with its environment it is longer than {CLEAN_UP_BYTES_MAX} bytes");
        return Err(bad_spec("clean-up command", &reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tasks::tests::task;
    use super::*;
    use crate::protocol::{LogSpec, TaskSpec};

    /// Returns the field that the refusal names, or `None` if the spec is valid.
    fn fault_of(change: impl FnOnce(&mut TaskSpec)) -> Option<String> {
        let mut order = task("db", 1).order;
        change(&mut order.spec);
        match check_spec(&order) {
            Err(Refusal::BadSpec { field, .. }) => Some(field),
            judged => judged.map(|()| None).expect("no other refusal"),
        }
    }

    fn clean_up(word_bytes: usize, name: &str, value: &str, timeout_ms: u64) -> Option<CleanUp> {
        let env = [(name.to_owned(), value.into())].into();
        Some(CleanUp { argv: vec!["x".repeat(word_bytes)], env, timeout_ms, of: 0 })
    }

    #[test]
    fn invalid_spec_field_is_named() {
        for argv in [&[][..], &[""], &["a", "b\0"]] {
            let argv = argv.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(fault_of(|spec| spec.argv = argv).as_deref(), Some("command"));
        }
        for (name, value) in [("", "b"), ("A=", "b"), ("A\0", "b"), ("A", "b\0")] {
            let env = [(name.to_owned(), value.into())].into();
            assert_eq!(fault_of(|spec| spec.env = env).as_deref(), Some("environment"), "{name:?} {value:?}");
        }
        assert_eq!(fault_of(|spec| spec.stop_signal = Some(99)).as_deref(), Some("stop signal"));
        assert_eq!(fault_of(|spec| spec.release_signal = Some(0)).as_deref(), Some("release signal"));
        for (path, keep, fault) in
            [("/a", 1000, None), ("/a", 1001, Some("log")), ("a", 1, Some("log")), ("/a\0", 1, Some("log"))]
        {
            let log = LogSpec { path: path.to_owned(), max_bytes: 1, keep };
            assert_eq!(fault_of(|spec| spec.log = Some(log)).as_deref(), fault, "{path:?} {keep}");
        }
    }

    #[test]
    fn clean_up_is_validated_and_must_fit_the_recovery_file() {
        let room = 16 * 1024 - "Abc".len();
        for (clean_up, fault) in [
            (clean_up(room, "A", "bc", 1), None),
            (clean_up(room + 1, "A", "bc", 1), Some("clean-up command")),
            (clean_up(0, "A", "bc", 1), Some("clean-up command")),
            (clean_up(1, "A=", "bc", 1), Some("clean-up environment")),
            (clean_up(1, "A", "bc", 0), Some("clean-up time")),
        ] {
            assert_eq!(fault_of(|spec| spec.clean_up = clean_up).as_deref(), fault);
        }
    }
}
