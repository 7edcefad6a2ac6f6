//! Rewrites the errors of a command so that they name the parameters of its route, not flags.

use super::parameter::name_of;
use super::route::Route;
use crate::error::ApiFailure;

/// The start of the parser's message for missing arguments.
const MISSING: &str = "the following required arguments were not provided: ";
/// The codes whose messages quote a service file or the output of a task.
const QUOTING_CODES: [&str; 2] = ["MU9003", "MU9008"];

/// Returns the failure in the terms of the route.
pub(super) fn for_route(route: &Route, failure: ApiFailure) -> ApiFailure {
    let names: Vec<String> = route.parameters().into_iter().map(|parameter| parameter.name).collect();
    let message = match failure.message.strip_prefix(MISSING) {
        Some(usage) => format!("missing parameters: {}", missing(usage, &names)),
        None if QUOTING_CODES.contains(&failure.code.as_str()) => failure.message,
        None if failure.message.starts_with("the argument '") => {
            let message = failure.message.replacen("argument", "parameter", 1);
            rename_flags(&message.replace("[COMMAND]...", "command"), &names)
        }
        None => rename_flags(&failure.message, &names),
    };
    ApiFailure { message, hint: failure.hint.map(|hint| rename_flags(&hint, &names)), ..failure }
}

/// If `text` begins with a flag that a parameter sets, returns that parameter and the rest of the text.
fn parameter_at<'a>(text: &'a str, names: &[String]) -> Option<(String, &'a str)> {
    let flag = text.strip_prefix("--")?;
    let (long, rest) =
        flag.split_at(flag.find(|c: char| !c.is_ascii_lowercase() && c != '-').unwrap_or(flag.len()));
    let name = match long {
        "yes" => "confirm".to_owned(),
        "timeout" => "wait".to_owned(),
        "ca-file" => "ca_pem".to_owned(),
        // The flag of `node fence` is not the parameter of the same name.
        "confirm" => return None,
        _ => name_of(long),
    };
    // The parser follows a flag with the placeholder of its value.
    let after_value = rest.strip_prefix(" <").and_then(|value| value.split_once('>'));
    let rest = after_value.map_or(rest, |(_, rest)| rest.trim_start_matches("..."));
    names.contains(&name).then_some((name, rest))
}

/// Replaces flags, except in a quoted command line such as `'musterctl cert rotate-ca --finish'`.
fn rename_flags(text: &str, names: &[String]) -> String {
    let mut renamed = String::new();
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let starts_word = renamed.is_empty() || renamed.ends_with([' ', '\'', '(']);
        if let Some((command, after)) = rest.strip_prefix("'muster").and_then(|it| it.split_once('\'')) {
            renamed.extend(["'muster", command, "'"]);
            rest = after;
        } else if starts_word && let Some((name, after)) = parameter_at(rest, names) {
            let quote = if renamed.ends_with('\'') { "" } else { "'" };
            renamed.extend([quote, &name, quote]);
            rest = after;
        } else {
            renamed.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    renamed
}

/// Turns `--every <DURATION> <--directory <DIRECTORY>|--off>` into a list of parameters and their alternatives.
fn missing(usage: &str, names: &[String]) -> String {
    let parameter = |text: &str| {
        let text = text.trim_start_matches('<');
        let program = text.starts_with("COMMAND").then(|| "command".to_owned());
        parameter_at(text, names).map(|(name, _)| name).or(program).map(|name| format!("'{name}'"))
    };
    // Each argument or group is on a line of its own in the parser's message, and begins with a flag.
    let separated = usage.replace(" --", "\n--").replace(" <--", "\n<--");
    let groups = separated
        .lines()
        .map(|group| group.split('|').filter_map(parameter).collect::<Vec<_>>().join(" or "));
    groups.filter(|group| !group.is_empty()).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::table;
    use crate::execute::parse;

    fn route(id: &str) -> &'static Route {
        table::routes().find(|route| route.id == id).unwrap()
    }

    #[test]
    fn the_errors_of_the_parser_name_parameters() {
        for (id, line, expected) in [
            ("simulate", "simulate", "missing parameters: 'lose' or 'lose_zone' or 'survive'"),
            ("putHook", "hook add x", "missing parameters: 'url' or 'command'"),
            ("putHook", "hook add x --url=u", "missing parameters: 'secret'"),
            ("putHook", "hook add x --secret=s -- p", "the parameter 'secret' cannot be used with 'command'"),
            ("setBackupSchedule", "snapshot schedule --keep=1", "'directory' or 'command'"),
            ("setBackupSchedule", "snapshot schedule --keep=1", "'every'"),
        ] {
            let failure = parse(line.split(' ').map(str::to_owned).collect()).unwrap_err();
            let message = for_route(route(id), failure.into()).message;
            assert!(message.contains(expected) && !message.contains(['<', '-']), "{line}: {message}");
        }
    }

    #[test]
    fn quoted_commands_and_foreign_flags_are_kept() {
        let names = ["host_is_off".to_owned(), "force".to_owned()];
        assert_eq!(
            rename_flags("use --host-is-off, é--force, --help or 'musterctl x --force' (--force)", &names),
            "use 'host_is_off', é--force, --help or 'musterctl x --force' ('force')"
        );
    }
}
