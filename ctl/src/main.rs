//! The `musterctl` program: parses the command line, and runs it with the crates `commands`, `http` and `import`.

#![forbid(unsafe_code)]

mod compose;
mod dispatch;
mod help;
mod image;
mod local_node;
mod man;
mod relay;
mod service_import;
mod setup;
mod ui;

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches};
use muster_commands::cli::Cli;
use muster_commands::exit::Exit;
use muster_commands::{complete, output};

/// The release and the commit, such as `0.4.0+1a2b3c4`.
const VERSION: &str = git_version::git_version!(
    args = ["--always", "--abbrev=7", "--exclude=*"],
    prefix = concat!(env!("CARGO_PKG_VERSION"), "+"),
    fallback = env!("CARGO_PKG_VERSION"),
);

/// The command line with the full version. Only this crate knows the commit, so a commit does not rebuild the libraries.
fn definition() -> clap::Command {
    with_aliases(Cli::command()).version(VERSION)
}

/// Adds the usual aliases to every `list` and `remove`.
fn with_aliases(command: clap::Command) -> clap::Command {
    let aliases: &[&'static str] = match command.get_name() {
        "list" => &["ls"],
        "remove" => &["rm", "delete"],
        _ => &[],
    };
    command.visible_aliases(aliases).mut_subcommands(with_aliases)
}

/// Runs the command line of this process.
fn main() -> ExitCode {
    complete::complete_if_requested();
    // The help pages are laid out only if something other than a command was typed.
    let cli = match definition()
        .try_get_matches()
        .map_err(|error| {
            if is_help(&error) {
                help::with_pages(definition()).try_get_matches().err().unwrap_or(error)
            } else {
                error
            }
        })
        .and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches))
    {
        Ok(cli) => cli,
        Err(error) => return wrong_usage(error).into(),
    };
    // A single thread is enough for one client, and starts fastest.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            output::write_stderr(&format!("error: cannot start the async runtime: {error}\n"));
            return Exit::Failed.into();
        }
    };
    runtime.block_on(dispatch::run(cli)).into()
}

fn is_help(error: &clap::Error) -> bool {
    matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
}

/// Prints an argument error. Help and version output count as success.
fn wrong_usage(mut error: clap::Error) -> Exit {
    let meant = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(verb)) => suggestions(verb, std::env::args().any(|word| word == "job")),
        _ => Vec::new(),
    };
    if !meant.is_empty() {
        // An exact match elsewhere is a better suggestion than a similar name here.
        error.remove(ContextKind::SuggestedSubcommand);
    }
    let asked_for = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    if !asked_for && wants_json(std::env::args().skip(1)) {
        let text = error.render().to_string();
        let message = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        output::write_stderr(&output::error_text(message, "MU9001", Some("see 'musterctl --help'"), true));
    } else if error.print().is_err() {
        // Neither stdout nor stderr is writable, so only the exit status can report the failure.
        return Exit::Failed;
    } else if !meant.is_empty() {
        output::write_stderr(&format!("hint: did you mean {}?\n", meant.join(" or ")));
    }
    if asked_for { Exit::Done } else { Exit::Usage }
}

/// The commands that an unknown subcommand may stand for.
fn suggestions(verb: &str, is_about_job: bool) -> Vec<String> {
    match verb {
        "stop" | "kill" if is_about_job => vec![
            "'musterctl job cancel' (stops a run)".to_owned(),
            "'musterctl service stop' (suspends the schedule)".to_owned(),
        ],
        "start" if is_about_job => vec![
            "'musterctl job run' (starts a run)".to_owned(),
            "'musterctl service start' (resumes the schedule)".to_owned(),
        ],
        _ => groups_with(verb),
    }
}

/// The commands that have this name: `musterctl logs` is `musterctl service logs`, and `musterctl service move` is `musterctl
/// move`.
fn groups_with(verb: &str) -> Vec<String> {
    let all = definition();
    let alone = all.find_subcommand(verb).map(|_| format!("'musterctl {verb}'"));
    let groups = all.get_subcommands().filter(|group| group.find_subcommand(verb).is_some());
    alone.into_iter().chain(groups.map(|group| format!("'musterctl {} {verb}'", group.get_name()))).collect()
}

/// Whether errors are requested as JSON, determined from arguments that could not be parsed as a whole.
fn wants_json(arguments: impl Iterator<Item = String>) -> bool {
    let mut value_follows = false;
    for argument in arguments {
        let value = match argument.as_str() {
            value if value_follows => Some(value),
            "-o" | "--output" => None,
            other => other.strip_prefix("--output=").or_else(|| other.strip_prefix("-o")),
        };
        if value.is_some_and(|value| value.trim_start_matches('=') == "json") {
            return true;
        }
        value_follows = matches!(argument.as_str(), "-o" | "--output");
    }
    false
}

#[cfg(test)]
mod tests {
    use super::{groups_with, wants_json};

    #[test]
    fn subcommand_without_its_group_is_found() {
        assert_eq!(groups_with("logs"), ["'musterctl service logs'", "'musterctl job logs'"]);
        assert_eq!(groups_with("cordon"), ["'musterctl cordon'", "'musterctl node cordon'"]);
        assert_eq!(groups_with("move"), ["'musterctl move'", "'musterctl volume move'"]);
        assert!(groups_with("nonsense").is_empty());
    }

    #[test]
    fn json_is_found_in_every_spelling() {
        let found = |line: &str| wants_json(line.split(' ').map(str::to_owned));
        for line in ["x -o json", "-ojson x", "x --output json", "--output=json", "-o=json"] {
            assert!(found(line), "{line}");
        }
        for line in ["x -o yaml", "json", "x --json", "x -o"] {
            assert!(!found(line), "{line}");
        }
    }
}
