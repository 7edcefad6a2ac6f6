//! The results of a soak run, as a text table and as JSON.

use std::fmt;

use serde::Serialize;

use super::options::Options;

/// The counts of one stage.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Section {
    /// The name of the stage.
    pub name: String,
    /// The reason why the stage was skipped, if it was.
    pub skipped: Option<String>,
    /// Names and numbers, in the order of the table.
    pub counts: Vec<(String, f64)>,
    /// The violations, each with the command that replays it.
    pub violations: Vec<String>,
}

impl Section {
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// The section of a skipped stage.
    #[must_use]
    pub fn skipped(name: &str, why: &str) -> Self {
        Self { skipped: Some(why.to_owned()), ..Self::new(name) }
    }

    /// The section of a stage that failed as a whole.
    #[must_use]
    pub fn broken(name: &str, why: &str) -> Self {
        Self { violations: vec![why.to_owned()], ..Self::new(name) }
    }

    /// Whether the stage ran nothing, according to its first row, and reports no violation either.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.violations.is_empty() && self.counts.first().is_none_or(|(_, number)| *number <= 0.0)
    }

    /// Adds a row.
    #[allow(clippy::cast_precision_loss, reason = "for people; counts stay far below 2^52")]
    pub fn count(&mut self, name: &str, number: u64) {
        self.counts.push((name.to_owned(), number as f64));
    }

    /// Adds a row with a measured value.
    pub fn measure(&mut self, name: &str, number: f64) {
        self.counts.push((name.to_owned(), number));
    }
}

/// The results of all stages.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The first seed.
    pub seed: u64,
    /// The requested duration, in minutes.
    pub minutes: u64,
    /// The actual duration, in seconds.
    pub took_s: u64,
    /// One section per stage.
    pub sections: Vec<Section>,
}

impl Report {
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Self { seed: options.seed, minutes: options.minutes, took_s: 0, sections: Vec::new() }
    }

    /// The total number of violations.
    #[must_use]
    pub fn violations(&self) -> usize {
        self.sections.iter().map(|section| section.violations.len()).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "soak of {} minutes, seed {}, took {} s", self.minutes, self.seed, self.took_s)?;
        for section in &self.sections {
            writeln!(f, "\n{}", section.name)?;
            if let Some(why) = &section.skipped {
                writeln!(f, "  SKIPPED: {why}")?;
            }
            for (name, number) in &section.counts {
                let digits = usize::from(number.fract() != 0.0);
                writeln!(f, "  {name:<56} {number:>14.digits$}")?;
            }
            writeln!(f, "  {:<56} {:>14}", "violations", section.violations.len())?;
        }
        writeln!(f, "\n{:<58} {:>14}", "violations in all", self.violations())?;
        for section in &self.sections {
            for violation in &section.violations {
                writeln!(f, "\n{}: {violation}", section.name)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_that_ran_nothing_is_idle() {
        let mut section = Section::new("things");
        assert!(section.is_idle());
        section.count("seeds", 0);
        section.count("kinds", 7);
        assert!(section.is_idle());
        section.counts[0].1 = 1.0;
        assert!(!section.is_idle());
        assert!(!Section::broken("things", "no cluster came up").is_idle());
    }

    #[test]
    fn the_table_shows_counts_and_every_violation() {
        let mut report = Report::new(&Options::default());
        let mut section = Section::new("things");
        section.count("seeds", 12);
        section.violations.push("two at once\nplay it again: soak --seed 3".to_owned());
        report.sections = vec![section, Section::skipped("others", "no root")];
        let text = report.to_string();
        assert_eq!(report.violations(), 1);
        for words in ["things", "seeds", "12", "SKIPPED: no root", "two at once", "soak --seed 3"] {
            assert!(text.contains(words), "{words} is missing:\n{text}");
        }
    }
}
