//! Changes of the code, one at a time, that the tests of its package are to notice (`.ci/mutants`).

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use super::report::Section;
use super::stage::{Limit, Place, Stage};

/// Mutation testing. It runs after all other stages and ignores the time limit.
#[derive(Clone, Copy, Debug)]
pub enum Mutants {
    /// Every mutant.
    All,
    /// A sample of one area, as named to `.ci/mutants sample`.
    Sample(&'static str),
}

/// In the table and on the command line.
pub const NAME: &str = "changes of the code";
/// A soak of at least this length runs every mutant instead of samples.
pub const TAKES_MINUTES: u64 = 24 * 60;

impl Stage for Mutants {
    fn name(&self) -> String {
        match self {
            Self::All => NAME.to_owned(),
            Self::Sample(area) => format!("{NAME}, sample ({area})"),
        }
    }

    fn place(&self) -> Place {
        Place::Background
    }

    fn obstacle(&self) -> Option<String> {
        let is_there = repository().join(".ci/mutants").is_file();
        (!is_there).then(|| "the source that this program was built from is gone".to_owned())
    }

    fn share(&self) -> u32 {
        0
    }

    #[allow(clippy::disallowed_methods, reason = "the changed code is built by a cargo of its own")]
    fn run(&mut self, _limit: &Limit<'_>) -> Section {
        let mut command = Command::new(".ci/mutants");
        if let Self::Sample(area) = self {
            command.args(["sample", area]);
        }
        let started = command.current_dir(repository()).stdout(Stdio::piped()).spawn();
        let mut running = match started {
            Ok(running) => running,
            Err(why) => return Section::broken(NAME, &format!("it does not start: {why}")),
        };
        let output = running.stdout.take().map(BufReader::new);
        let lines = output.into_iter().flat_map(BufRead::lines).map_while(Result::ok);
        let mut section = judged(lines.inspect(|line| eprintln!("{line}")));
        section.name = self.name();
        match running.wait() {
            Ok(ended) if ended.success() || !section.violations.is_empty() => {}
            ended => section.violations.push(format!("'.ci/mutants' did not end well: {ended:?}")),
        }
        section
    }
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap_or(Path::new("."))
}

/// What `.ci/mutants` tells of each change.
fn judged(lines: impl Iterator<Item = String>) -> Section {
    let mut section = Section::new(NAME);
    let mut noticed = 0;
    for line in lines {
        if line.starts_with("noticed ") {
            noticed += 1;
        } else if line.starts_with("MISSED ") {
            section.violations.push(format!("no test notices a change: {line}"));
        }
    }
    section.count("changes", noticed + section.violations.len() as u64);
    section.count("noticed", noticed);
    section
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_missed_is_a_violation() {
        let lines = [
            "noticed 1 in 2 s: a",
            "MISSED 2 in 3 s: ctl/src/wait.rs:7:5: replace limit",
            "--- a",
            "noticed 3 in 1 s: b",
        ];
        let section = judged(lines.map(str::to_owned).into_iter());
        assert_eq!(section.counts, [("changes".to_owned(), 3.0), ("noticed".to_owned(), 2.0)]);
        assert_eq!(section.violations.len(), 1);
        assert!(section.violations[0].contains("ctl/src/wait.rs:7:5"));
    }
}
