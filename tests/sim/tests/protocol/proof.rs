//! The generated tables of `docs/internals/proof.md`. A test that computes one compares it with the page, so that the page cannot
//! become stale. With `MUSTER_WRITE_DOCS=1`, the test updates the page instead.

use std::ops::Range;
use std::path::{Path, PathBuf};

/// A generated part of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// Mutants that the simulation catches.
    Mutants,
    /// The small and medium models.
    Models,
    /// Large models.
    LargeModels,
    /// Models of the control plane.
    ControlModels,
}

impl Section {
    fn name(self) -> &'static str {
        match self {
            Self::Mutants => "mutants",
            Self::Models => "models",
            Self::LargeModels => "large models",
            Self::ControlModels => "control models",
        }
    }
}

fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

/// A table in Markdown.
#[must_use]
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let owned: Vec<String> = head.iter().map(ToString::to_string).collect();
    let rule = vec!["---".to_owned(); head.len()];
    let body: String = rows.iter().map(|row| line(row)).collect();
    line(&owned) + &line(&rule) + &body
}

/// Compares a section of the page with the computed text, or updates the section.
///
/// # Errors
/// If the page differs. The message names the remedy.
pub fn settle(section: Section, text: &str) -> Result<(), String> {
    let (page, Range { start, end }) = read(section)?;
    if page[start..end] == *text {
        return Ok(());
    }
    if std::env::var("MUSTER_WRITE_DOCS").is_ok_and(|value| value == "1") {
        let page = format!("{}{text}{}", &page[..start], &page[end..]);
        return std::fs::write(path(), page).map_err(|error| format!("{}: {error}", path().display()));
    }
    Err(outdated(section, text))
}

/// Checks that a section contains these rows, for a run that computed only part of the table.
///
/// # Errors
/// If a row is missing. The message names the remedy.
pub fn has_rows(section: Section, rows: &[Vec<String>]) -> Result<(), String> {
    let (page, part) = read(section)?;
    let missing: String =
        rows.iter().map(|row| line(row)).filter(|row| !page[part.clone()].contains(row)).collect();
    if missing.is_empty() { Ok(()) } else { Err(outdated(section, &missing)) }
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/proof.md")
}

/// The page's text, and the range of the section in it.
fn read(section: Section) -> Result<(String, Range<usize>), String> {
    let page = std::fs::read_to_string(path()).map_err(|error| format!("{}: {error}", path().display()))?;
    let (begin, end) =
        (format!("<!-- {} -->\n", section.name()), format!("<!-- end of {} -->", section.name()));
    let from =
        page.find(&begin).ok_or_else(|| format!("docs/internals/proof.md has no {begin}"))? + begin.len();
    let to = page.find(&end).ok_or_else(|| format!("docs/internals/proof.md has no {end}"))?;
    Ok((page, from..to))
}

fn outdated(section: Section, text: &str) -> String {
    format!(
        "docs/internals/proof.md, '{}', is not up to date: run `just proof-tables`\n{text}",
        section.name()
    )
}
