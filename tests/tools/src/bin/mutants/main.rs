//! Whether tests notice changes of the code: `mutants TREE SECONDS < LIST`, which `.ci/mutants` calls with a copy of the
//! repository and what cargo-mutants lists. All changes are built at once, and one at a time is on, by its number in `MUT`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "what it prints is what it is for")]
#![allow(clippy::disallowed_methods, reason = "it runs cargo and tests, and tells how long they took")]

mod judges;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use std::{fs, iter};

use judges::{Judges, Verdict, side_by_side};
use serde_json::Value;
use sources::Change;

/// What is changed, and the tests beside its unit tests that are to notice.
struct Package {
    name: &'static str,
    folder: &'static str,
    root: &'static str,
    tests: &'static [&'static str],
}

const PACKAGES: [Package; 7] = [
    Package { name: "muster-api", folder: "node/api", root: "src/lib.rs", tests: &["api"] },
    Package { name: "muster-auth", folder: "node/auth", root: "src/lib.rs", tests: &["api"] },
    Package { name: "muster-cluster", folder: "node/cluster", root: "src/lib.rs", tests: &["api"] },
    Package { name: "muster-host", folder: "node/host", root: "src/lib.rs", tests: &["api"] },
    Package { name: "muster-core", folder: "node/core", root: "src/lib.rs", tests: &["core"] },
    Package { name: "muster-guard", folder: "node/guard", root: "src/lib.rs", tests: &["codec", "guard"] },
    Package { name: "musterctl", folder: "ctl", root: "src/main.rs", tests: &["operator"] },
];

impl Package {
    /// The program of its unit tests is called as the crate, which their names begin with.
    fn units(&self) -> String {
        self.name.replace('-', "_")
    }
}

/// Programs of tests, by their names.
type Programs = BTreeMap<String, PathBuf>;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [tree, seconds] = words.as_slice() else {
        eprintln!("usage: mutants TREE SECONDS < LIST");
        return ExitCode::from(64);
    };
    let end = Instant::now() + Duration::from_secs(seconds.parse().unwrap_or(u64::MAX >> 32));
    match judge_all(Path::new(tree), end) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// How many were missed.
fn judge_all(tree: &Path, end: Instant) -> Result<usize> {
    let list: Vec<Change> = serde_json::from_reader(std::io::stdin())?;
    let mut changes: BTreeMap<u32, &Change> = (1..).zip(&list).collect();
    let programs = built(tree, &mut changes)?;
    println!("{} of {} changes can be judged", changes.len(), list.len());
    let mut judges = BTreeMap::new();
    for package in
        PACKAGES.iter().filter(|package| changes.values().any(|change| change.package == package.name))
    {
        let names = iter::once(package.units()).chain(package.tests.iter().map(|&test| test.to_owned()));
        let programs: Vec<&Path> =
            names.filter_map(|name| programs.get(&name)).map(PathBuf::as_path).collect();
        judges.insert(package.name, Judges::find(&tree.join(package.folder), &programs)?);
    }
    let are_missed =
        side_by_side(changes.iter().take_while(|_| Instant::now() < end), |(number, change)| {
            let begun = Instant::now();
            let verdict = judges[change.package.as_str()].judge(*number)?;
            let told = format!("{number} in {} s: {}", begun.elapsed().as_secs(), change.name);
            match &verdict {
                Verdict::Noticed(test) => println!("noticed {told} ({test})"),
                Verdict::Missed { tests } => {
                    println!("MISSED {told} (tests that get there: {tests})\n{}", change.diff)
                }
            }
            Ok(matches!(verdict, Verdict::Missed { .. }))
        })?;
    let (judged, missed) = (are_missed.len(), are_missed.into_iter().filter(|is_missed| *is_missed).count());
    println!("{judged} changes judged, {missed} missed, {} not judged in time", changes.len() - judged);
    if judged == 0 {
        return Err(Error::other("no change was judged"));
    }
    Ok(missed)
}

/// Writes the changes into the copy and builds it, until all that don't compile are left out.
fn built(tree: &Path, changes: &mut BTreeMap<u32, &Change>) -> Result<Programs> {
    let packages: BTreeSet<&str> = changes.values().map(|change| change.package.as_str()).collect();
    let packages: Vec<&Package> = PACKAGES.iter().filter(|package| packages.contains(package.name)).collect();
    for package in &packages {
        // Unit tests under a name of their own: 'cargo test --workspace --lib' builds those of all packages.
        let manifest = format!("\n[[test]]\nname = \"{}\"\npath = \"{}\"\n", package.units(), package.root);
        append(&tree.join(package.folder).join("Cargo.toml"), &manifest)?;
        append(&tree.join(package.folder).join(package.root), sources::CHOICE)?;
    }
    let files: BTreeSet<&str> = changes.values().map(|change| change.file.as_str()).collect();
    let sources = files.into_iter().map(|file| Ok((file, fs::read_to_string(tree.join(file))?)));
    let sources = sources.collect::<Result<Vec<(&str, String)>>>()?;
    loop {
        let mut written = BTreeSet::new();
        for (file, source) in &sources {
            let here = changes.iter().filter(|(_, change)| change.file == *file);
            let here: Vec<(u32, &Change)> = here.map(|(number, change)| (*number, *change)).collect();
            let (text, numbers) = sources::with_changes(source, &here);
            // What stays as it is is not built again.
            if fs::read_to_string(tree.join(file))? != text {
                fs::write(tree.join(file), text)?;
            }
            written.extend(numbers);
        }
        changes.retain(|number, _| written.contains(number));
        let (programs, broken) = build(tree, &packages)?;
        if broken.is_empty() {
            return Ok(programs);
        }
        changes.retain(|number, _| !broken.contains(number));
    }
}

fn append(file: &Path, text: &str) -> Result<()> {
    fs::write(file, fs::read_to_string(file)? + text)
}

/// The tests of these packages, or the changes that don't compile. As all packages together, so that what they depend on is
/// not built anew.
fn build(tree: &Path, packages: &[&Package]) -> Result<(Programs, BTreeSet<u32>)> {
    let mut cargo = Command::new("cargo");
    cargo.args(["test", "--workspace", "--no-run", "--message-format=json"]).current_dir(tree);
    for package in packages {
        cargo.args(["--test", &package.units()]).args(package.tests.iter().flat_map(|test| ["--test", test]));
    }
    let output = cargo.env_remove("CARGO_TARGET_DIR").output()?;
    let (mut programs, mut broken, mut errors) = (BTreeMap::new(), BTreeSet::new(), String::new());
    for line in output.stdout.split(|byte| *byte == b'\n') {
        let Ok(said) = serde_json::from_slice::<Value>(line) else { continue };
        if let (Some(name), Some(program)) = (said["target"]["name"].as_str(), said["executable"].as_str())
            && said["profile"]["test"] == true
        {
            programs.insert(name.to_owned(), PathBuf::from(program));
        }
        let error = &said["message"];
        if error["level"] == "error" {
            let spans = error["spans"].as_array().into_iter().flatten();
            let change = spans.filter_map(|span| {
                let source = fs::read_to_string(tree.join(span["file_name"].as_str()?)).ok()?;
                sources::change_at(&source, usize::try_from(span["line_start"].as_u64()?).ok()?)
            });
            broken.extend(change.take(1));
            errors += error["rendered"].as_str().unwrap_or_default();
        }
    }
    if !output.status.success() && broken.is_empty() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(Error::other(format!("the changed code does not compile:\n{errors}\n{said}")));
    }
    Ok((programs, broken))
}
