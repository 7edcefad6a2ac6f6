//! Recorded scenarios: `scenarios/NAME.txt` lists the events in a cluster, and `scenarios/NAME.out` the scheduler's expected
//! output. `MUSTER_RECORD=1 cargo test -p muster-scenarios` records the output again; review the diff before committing it.

mod act;
mod cluster;
mod declare;
mod script;
mod show;
mod volumes;

use std::path::{Path, PathBuf};

/// The minimum number of scenarios. Lower it only when a scenario is removed on purpose.
const SCENARIOS: usize = 89;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

fn files(extension: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory()).expect("tests/scenarios exists");
    let mut files: Vec<PathBuf> = entries.map(|e| e.expect("it can be read").path()).collect();
    files.retain(|p| p.extension().is_some_and(|e| e == extension));
    files.sort();
    files
}

/// The first line in which two texts differ, with its number.
fn first_difference(recorded: &str, actual: &str) -> String {
    let (mut old, mut new) = (recorded.lines(), actual.lines());
    for number in 1.. {
        match (old.next(), new.next()) {
            (None, None) => break,
            (a, b) if a == b => {}
            (a, b) => {
                let or_placeholder = |line: Option<&str>| line.unwrap_or("(nothing)").to_owned();
                return format!(
                    "line {number}:\n  recorded: {}\n  now:      {}",
                    or_placeholder(a),
                    or_placeholder(b)
                );
            }
        }
    }
    "only line ends differ".to_owned()
}

#[test]
fn scenarios_end_as_recorded() {
    let record = std::env::var_os("MUSTER_RECORD").is_some();
    let mut failures = Vec::new();
    let texts = files("txt");
    for path in &texts {
        let text = std::fs::read_to_string(path).expect("it can be read");
        let actual = script::play(&text);
        let recorded_at = path.with_extension("out");
        if record {
            std::fs::write(&recorded_at, &actual).expect("it can be written");
            continue;
        }
        let recorded = std::fs::read_to_string(&recorded_at).unwrap_or_default();
        if recorded != actual {
            failures.push(format!("{}, {}", recorded_at.display(), first_difference(&recorded, &actual)));
        }
    }
    assert!(texts.len() >= SCENARIOS, "only {} scenarios were found", texts.len());
    let answered: Vec<PathBuf> = texts.iter().map(|path| path.with_extension("out")).collect();
    assert_eq!(files("out"), answered, "an answer without its scenario");
    assert!(failures.is_empty(), "{} of {} differ:\n{}", failures.len(), texts.len(), failures.join("\n"));
}
