//! Command lines of units (systemd.service(5), "Command lines").

use std::collections::BTreeMap;

use muster_unit_ocf::unit::command::{self, PREFIXES, Piece, plain, prefixes, skipped, split};
use muster_unit_ocf::unit::syntax::Word;

use super::Reader;
use super::lifecycle::typed;
use crate::shell_quoted;

impl Reader {
    /// Converts `ExecStart` to a command. It runs without a shell, unless its variables are known only on the host.
    pub(super) fn command(&mut self, env: &BTreeMap<String, String>) -> Result<Vec<String>, String> {
        let mut commands = self.commands("ExecStart")?.into_iter();
        let first = commands.next().ok_or("the unit has no ExecStart, so it runs no program")?;
        for more in commands {
            self.note(
                "ExecStart",
                &typed(&more),
                "a task runs one program; add a [[service.task]] for this one",
            );
        }
        Ok(self.line("ExecStart", &first, env))
    }

    /// Each command of a setting.
    pub(super) fn commands(&mut self, key: &str) -> Result<Vec<Vec<Word>>, String> {
        let mut commands = Vec::new();
        for line in self.settings.all("Service", key) {
            commands.extend(command::commands(&line).map_err(|why| format!("{key}={line}: {why}"))?);
        }
        Ok(commands)
    }

    /// Converts one command to the form that Muster runs.
    pub(super) fn line(&mut self, key: &str, first: &[Word], env: &BTreeMap<String, String>) -> Vec<String> {
        let is_fixed = !self.settings.has("EnvironmentFile") && !self.settings.has("PassEnvironment");
        let (program, takes_variables) = self.program(key, first);
        let mut pieces = vec![vec![Piece::Text(program.clone())]];
        for word in first.iter().skip(skipped(first)) {
            let text = self.expanded(key, &word.text);
            pieces.push(if takes_variables { split(&text) } else { vec![Piece::Text(text)] });
        }

        let known = |name: &String| if is_fixed { env.get(name).map(String::as_str) } else { None };
        let plain: Option<Vec<Vec<String>>> = pieces.iter().map(|word| plain(word, known)).collect();
        plain.map_or_else(|| in_shell(&pieces), |words| words.concat())
    }

    /// The program without its prefixes, and whether variables are expanded in its arguments.
    fn program(&mut self, key: &str, words: &[Word]) -> (String, bool) {
        let typed = words.first().map(|word| word.text.clone()).unwrap_or_default();
        let program = typed.trim_start_matches(PREFIXES);
        let prefixes = prefixes(words);
        let is_main = key == "ExecStart";
        if is_main && prefixes.contains('-') {
            self.note(key, &typed, "the '-' has no effect: an exit status other than 0 is a failure");
        }
        if is_main && prefixes.contains(['+', '!', '|']) {
            self.note(key, &typed, "the program runs only with the privileges of 'user'");
        }
        if prefixes.contains('@') {
            self.note(key, &typed, "overriding argv[0] is not supported; that argument was omitted");
        }
        (self.expanded(key, program), !prefixes.contains(':'))
    }
}

/// Builds the command for a shell, which then execs the program. systemd does not expand file names, hence `set -f`.
fn in_shell(words: &[Vec<Piece>]) -> Vec<String> {
    let piece = |piece: &Piece| match piece {
        Piece::Text(text) => shell_quoted(text),
        Piece::Value(name) => format!("\"${{{name}}}\""),
        Piece::Words(name) => format!("${name}"),
    };
    let words: Vec<String> = words.iter().map(|word| word.iter().map(piece).collect()).collect();
    vec!["/bin/sh".to_owned(), "-c".to_owned(), format!("set -f; exec {}", words.join(" "))]
}
