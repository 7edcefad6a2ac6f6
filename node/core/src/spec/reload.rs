//! `reload` in a service file: how a task is asked to reload its configuration.

use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer};
use serde::{Serialize, Serializer};

use super::driver::exec::MAX_EXEC_BYTES;
use super::validate::SpecError;

/// The signals that `reload` accepts, with or without `SIG`.
pub const RELOAD_SIGNALS: [&str; 4] = ["HUP", "USR1", "USR2", "WINCH"];

/// The action of `service reload` on a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reload {
    /// A signal to its main process.
    Signal(String),
    /// A command that runs alongside the task, as its user: the program and its arguments. Never empty.
    Command(Vec<String>),
}

impl Reload {
    /// Validates the constraints that the types cannot express.
    pub(super) fn check(&self, path: String) -> Result<(), SpecError> {
        let (problem, remedy) = match self {
            Self::Signal(name) if RELOAD_SIGNALS.contains(&name.strip_prefix("SIG").unwrap_or(name)) => {
                return Ok(());
            }
            Self::Signal(name) => (
                format!("'{name}' is not a supported reload signal"),
                "use HUP, USR1, USR2 or WINCH, or a command: [\"/path/program\", \"argument\"]",
            ),
            Self::Command(words) => match words.first().map(String::as_str) {
                None | Some("") => {
                    ("is empty".to_owned(), "write it as [\"/path/program\", \"argument\"], or name a signal")
                }
                Some(program) if program.contains('/') && !program.starts_with('/') => {
                    (format!("'{program}' is a relative path"), "use an absolute path")
                }
                Some(_) if words.iter().any(|word| word.contains('\0')) => {
                    ("contains a NUL character".to_owned(), "remove it")
                }
                Some(_) if words.iter().map(String::len).sum::<usize>() > MAX_EXEC_BYTES => {
                    ("exceeds 64 KiB".to_owned(), "use a file")
                }
                Some(_) => return Ok(()),
            },
        };
        Err(SpecError { path, problem, remedy })
    }
}

impl Serialize for Reload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Signal(name) => serializer.serialize_str(name),
            Self::Command(words) => words.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Reload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Value;
        impl<'de> de::Visitor<'de> for Value {
            type Value = Reload;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a signal such as \"HUP\", or a command as a list")
            }

            fn visit_str<E: de::Error>(self, name: &str) -> Result<Reload, E> {
                Ok(Reload::Signal(name.to_owned()))
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, words: A) -> Result<Reload, A::Error> {
                Vec::deserialize(SeqAccessDeserializer::new(words)).map(Reload::Command)
            }
        }
        deserializer.deserialize_any(Value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validate(reload: Reload) -> Result<(), String> {
        reload.check("reload".to_owned()).map_err(|error| error.to_string())
    }

    fn command(words: &[&str]) -> Reload {
        Reload::Command(words.iter().map(|word| (*word).to_owned()).collect())
    }

    #[test]
    fn valid_reload_signals_and_commands_are_accepted() {
        for name in ["HUP", "SIGHUP", "USR2"] {
            assert_eq!(validate(Reload::Signal(name.to_owned())), Ok(()), "{name}");
        }
        for words in [&["/usr/sbin/nginx", "-s", "reload"][..], &["nginx"]] {
            assert_eq!(validate(command(words)), Ok(()));
        }
    }

    #[test]
    fn an_invalid_reload_is_rejected_with_a_remedy() {
        let line = validate(Reload::Signal("/usr/sbin/nginx -s reload".to_owned())).unwrap_err();
        assert!(line.contains("or a command: ["), "{line}");
        for wrong in [Reload::Signal("TERM".to_owned()), command(&[]), command(&[""]), command(&["./reload"])]
        {
            assert!(validate(wrong.clone()).is_err(), "{wrong:?}");
        }
        assert!(validate(command(&["/bin/a", "b\0"])).is_err());
    }
}
