//! Builds a command line in which no text from a request can be taken for a flag.

use super::mask;

/// The longest value of the header `Muster-Command`. Proxies commonly refuse responses with more than 4 KiB of headers.
const MAX_DISPLAYED_BYTES: usize = 2048;
/// Ends a command that is too long for the header. The unbalanced quote keeps a shell from running the remainder.
const TRUNCATED: &str = " '... (truncated)";

/// A `musterctl` command.
#[derive(Clone, Debug)]
pub(super) struct CommandLine {
    subcommand: &'static str,
    operands: Vec<String>,
    /// Each flag with its dashes, and its value.
    flags: Vec<(String, Option<String>)>,
    /// The words after `--`, for a subcommand that reserves that place for a program.
    program: Option<Vec<String>>,
}

impl CommandLine {
    pub fn new(subcommand: &'static str) -> Self {
        Self { subcommand, operands: Vec::new(), flags: Vec::new(), program: None }
    }

    pub fn operand(&mut self, text: String) {
        self.operands.push(text);
    }

    /// Sets the program. The operands then precede `--`, so they must not begin with a dash.
    pub fn program(&mut self, words: Vec<String>) {
        self.program = Some(words);
    }

    pub fn switch(&mut self, flag: &str) {
        self.flags.push((flag.to_owned(), None));
    }

    pub fn option(&mut self, flag: &str, value: String) {
        self.flags.push((flag.to_owned(), Some(value)));
    }

    /// The arguments to run. Values are attached to their flags, and operands follow `--`.
    pub fn arguments(&self) -> Vec<String> {
        let flags = self.flags.iter().map(|(flag, value)| match value {
            Some(value) => format!("{flag}={value}"),
            None => flag.clone(),
        });
        let (first, last) = match &self.program {
            Some(program) => (self.operands.as_slice(), program),
            None => ([].as_slice(), &self.operands),
        };
        let separator = (!last.is_empty()).then(|| "--".to_owned());
        let subcommand = self.subcommand.split(' ').map(str::to_owned);
        subcommand
            .chain(first.iter().cloned())
            .chain(flags)
            .chain(separator)
            .chain(last.iter().cloned())
            .collect()
    }

    /// Equivalent arguments in the usual order, if no text needs the protection of [`Self::arguments`].
    fn readable_arguments(&self) -> Vec<String> {
        let values = self.flags.iter().filter_map(|(_, value)| value.as_ref());
        let looks_like_flag = |text: &String| text.starts_with('-') && text != "-";
        // A separate value of --command would take the rest of the line with it.
        let is_greedy = self.flags.iter().any(|(flag, _)| flag == "--command");
        if is_greedy || self.program.is_some() || self.operands.iter().chain(values).any(looks_like_flag) {
            return self.arguments();
        }
        let flags = self.flags.iter().flat_map(|(flag, value)| std::iter::once(flag).chain(value));
        let subcommand = self.subcommand.split(' ').map(str::to_owned);
        subcommand.chain(self.operands.iter().chain(flags).cloned()).collect()
    }

    fn masked(&self) -> Self {
        let mut has_program = false;
        let flags = self.flags.iter().map(|(flag, value)| {
            let masked = value.as_deref().map(|value| match flag.as_str() {
                "--command" => mask::program_word(!std::mem::replace(&mut has_program, true), value),
                _ => mask::flag_value(flag, value),
            });
            (flag.clone(), masked)
        });
        let program = |words: &Vec<String>| {
            words.iter().enumerate().map(|(index, word)| mask::program_word(index == 0, word)).collect()
        };
        Self {
            subcommand: self.subcommand,
            operands: self.operands.iter().map(|text| mask::operand(self.subcommand, text)).collect(),
            flags: flags.collect(),
            program: self.program.as_ref().map(program),
        }
    }

    /// The command for a shell, in printable ASCII and without credentials.
    pub fn display(&self) -> String {
        let mut line = "musterctl".to_owned();
        for word in self.masked().readable_arguments().iter().map(|word| quote(word)) {
            if line.len() + 1 + word.len() + TRUNCATED.len() > MAX_DISPLAYED_BYTES {
                return line + TRUNCATED;
            }
            line.push(' ');
            line.push_str(&word);
        }
        line
    }
}

/// Quotes a word for Bash in printable ASCII, as a header requires.
fn quote(word: &str) -> String {
    if word.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        shlex::try_quote(word).unwrap_or_default().into_owned()
    } else {
        format!("$'{}'", word.as_bytes().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use muster_commands::cli::{Cli, Verb};

    fn move_command(instance: &str, to: &str) -> CommandLine {
        let mut line = CommandLine::new("move");
        line.operand(instance.to_owned());
        line.option("--to", to.to_owned());
        line
    }

    #[test]
    fn the_displayed_command_is_quoted_and_bounded() {
        assert_eq!(move_command("web/2", "n1").display(), "musterctl move web/2 --to n1");
        assert_eq!(move_command("-y", "it's").display(), r#"musterctl move "--to=it's" -- -y"#);
        assert_eq!(move_command("a\n", "").display(), r"musterctl move $'a\n' --to ''");
        assert_eq!(
            move_command("a", &"x".repeat(5000)).display(),
            format!("musterctl move a --to{TRUNCATED}")
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn text_is_never_parsed_as_a_flag(instance in "-{0,2}(y|yes|help|context=x|.{0,4})", to in "-{0,2}(y|yes|.{0,4})") {
            let line = move_command(&instance, &to);
            prop_assert!(line.display().bytes().all(|byte| (b' '..=b'~').contains(&byte)));
            for arguments in [line.arguments(), line.readable_arguments()] {
                let cli = Cli::try_parse_from(std::iter::once("musterctl".to_owned()).chain(arguments)).unwrap();
                prop_assert!(!cli.global.yes && cli.global.context.is_none());
                let Verb::Move(parsed) = cli.verb else { panic!("the subcommand changed") };
                prop_assert_eq!((parsed.instances, parsed.to), (vec![instance.clone()], to.clone()));
            }
        }
    }
}
