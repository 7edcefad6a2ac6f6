//! The command line.

pub const USAGE: &str = "usage: soak [MINUTES] [--only STAGE] [--seed N] [--rounds N] [--fault NAME] [--pairs PERCENT] [--one-cpu] \
                         [--beside] [--story] [--json FILE]\n\
                         it needs root for network namespaces, and the binaries: cargo build --release -p muster -p musterctl";
const MINUTES: u64 = 60;

/// The command-line options.
#[derive(Clone, Debug)]
pub struct Options {
    /// The total duration.
    pub minutes: u64,
    /// Selects only the stages whose name contains this.
    pub only: Option<String>,
    /// The first seed, which is random by default.
    pub seed: u64,
    /// The maximum number of campaign rounds.
    pub rounds: Option<u64>,
    /// Selects only the faults whose name contains this.
    pub fault: Option<String>,
    /// The percentage of rounds with a second, simultaneous fault. Defaults to the campaign's own value.
    pub pairs: Option<u64>,
    /// Whether each host of the campaign is bound to one CPU.
    pub one_cpu: bool,
    /// Whether the CPU-bound stages run alongside those that check time bounds, instead of after them.
    pub beside: bool,
    /// Whether the campaign prints its log as it runs.
    pub story: bool,
    /// The file for the JSON report.
    pub json: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            minutes: MINUTES,
            only: None,
            // Below 2^32, so that it is short enough to be typed.
            seed: getrandom::u64().map_or(1, |number| number >> 32),
            rounds: None,
            fault: None,
            pairs: None,
            one_cpu: false,
            beside: false,
            story: false,
            json: None,
        }
    }
}

impl Options {
    /// Parses the arguments after the program name.
    ///
    /// # Errors
    /// A description of the invalid argument.
    pub fn parse(mut words: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut options = Self::default();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
            match word.as_str() {
                "--only" => options.only = Some(value()?),
                "--seed" => options.seed = number(&value()?)?,
                "--rounds" => options.rounds = Some(number(&value()?)?),
                "--one-cpu" => options.one_cpu = true,
                "--pairs" => options.pairs = Some(number(&value()?)?),
                "--fault" => options.fault = Some(value()?),
                "--json" => options.json = Some(value()?),
                "--beside" => options.beside = true,
                "--story" => options.story = true,
                minutes => options.minutes = number(minutes)?,
            }
        }
        Ok(options)
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("'{text}' is neither a number nor a known word"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn options_are_parsed_and_invalid_ones_rejected() {
        let options = parse("15 --only campaign --seed 7 --rounds 3 --beside --story").unwrap();
        assert_eq!((options.minutes, options.seed, options.rounds), (15, 7, Some(3)));
        assert_eq!(options.only.as_deref(), Some("campaign"));
        assert!(options.beside && options.story);
        assert!(parse("--seed").is_err());
        assert!(parse("--sead 7").is_err());
        assert_eq!(parse("").unwrap().minutes, MINUTES);
    }
}
