//! Well-known programs that daemonize, and the options that keep them in the foreground.

/// The equivalent command that stays in the foreground; `None` if none is known.
pub(super) fn kept(command: &[String]) -> Option<Vec<String>> {
    let (program, arguments) = command.split_first()?;
    let arguments = match program.rsplit('/').next()? {
        "nginx" => of_nginx(arguments),
        "pg_ctlcluster" => {
            std::iter::once("--foreground".to_owned()).chain(arguments.iter().cloned()).collect()
        }
        _ => return None,
    };
    Some(std::iter::once(program.clone()).chain(arguments).collect())
}

/// The unit settings that replace the stop command with which the program's own unit finds it in the background.
pub(super) fn stopped_by(command: &[String]) -> &'static [(&'static str, &'static str)] {
    match command.first().and_then(|program| program.rsplit('/').next()) {
        Some("nginx") => &[("KillSignal", "SIGQUIT")],
        // On SIGTERM it would wait for all clients to disconnect.
        Some("pg_ctlcluster") => &[("KillSignal", "SIGINT"), ("KillMode", "mixed")],
        _ => &[],
    }
}

/// nginx takes its directives from `-g`; only the last occurrence applies.
fn of_nginx(arguments: &[String]) -> Vec<String> {
    let mut arguments = arguments.to_vec();
    let at = arguments.iter().rposition(|word| word == "-g").map(|at| at + 1);
    match at.and_then(|at| arguments.get_mut(at)) {
        Some(directives) if directives.contains("daemon off") => {}
        Some(directives) if directives.contains("daemon on;") => {
            *directives = directives.replace("daemon on;", "daemon off;");
        }
        Some(directives) => directives.insert_str(0, "daemon off; "),
        None => arguments.extend(["-g".to_owned(), "daemon off;".to_owned()]),
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn well_known_programs_are_kept_in_the_foreground() {
        let kept = |words: &[&str]| {
            let command: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            kept(&command).map(|command| command.join(" "))
        };
        for (typed, expected) in [
            (&["/usr/sbin/nginx"][..], "/usr/sbin/nginx -g daemon off;"),
            (&["nginx", "-g", "daemon on; master_process on;"], "nginx -g daemon off; master_process on;"),
            (&["nginx", "-g", "pid /run/a;", "-q"], "nginx -g daemon off; pid /run/a; -q"),
            (&["nginx", "-g", "daemon off;"], "nginx -g daemon off;"),
            (
                &["/usr/bin/pg_ctlcluster", "15-main", "start"],
                "/usr/bin/pg_ctlcluster --foreground 15-main start",
            ),
        ] {
            assert_eq!(kept(typed).as_deref(), Some(expected));
        }
        assert_eq!(kept(&["/usr/sbin/another", "start"]), None);
    }
}
