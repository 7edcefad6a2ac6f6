//! Each host utility has one implementation (ARCHITECTURE.md). Clippy cannot forbid a call outside tests only, or an expression.

use std::fs;
use std::path::Path;

use crate::repository;

/// Code that indicates a second implementation.
struct Rule {
    /// A line matches if it contains all texts of one of these lists.
    patterns: &'static [&'static [&'static str]],
    /// The file to use instead.
    home: &'static str,
    /// The other files that may match.
    exceptions: &'static [&'static str],
}

const RULES: [Rule; 7] = [
    Rule { patterns: &[&["mountinfo"]], home: "node/guard/src/mount_table.rs", exceptions: &[] },
    Rule { patterns: &[&["net/tcp"], &["\"tcp6\""]], home: "node/base/src/tcp_table.rs", exceptions: &[] },
    Rule {
        // A parser of /proc/PID/stat has to find the last parenthesis.
        patterns: &[&["rsplit", "(')')"], &["rsplit", "(\") \")"], &["rfind(')')"]],
        home: "node/guard/src/process_stat.rs",
        exceptions: &[],
    },
    Rule {
        patterns: &[&[".output()"], &[".wait_with_output()"]],
        home: "node/base/src/subprocess.rs",
        // musterctl does not depend on the agent's crates.
        exceptions: &["ctl/commands/src/host_check/agent.rs"],
    },
    Rule {
        patterns: &[&["fs::rename("], &["renameat("]],
        home: "node/guard/src/atomic_file.rs",
        exceptions: &[
            // musterctl uses these, and does not depend on the guard.
            "ctl/commands/src/local.rs",
            "node/backup/src/store.rs",
            // These work relative to an open directory.
            "node/guard/src/log_file.rs",
            "node/runners/src/files/directory.rs",
            // These rename files that already exist.
            "node/runners/src/replica/postgres/archive.rs",
            "node/runners/src/replica/postgres/history.rs",
            "node/runners/src/replica/postgres/unlogged.rs",
            "node/runners/src/volume/pool/directory.rs",
            "node/storage/src/directory.rs",
            "node/storage/src/history/store.rs",
        ],
    },
    Rule {
        patterns: &[&["saturating_pow("], &["* 2)", ".min("], &["(2 * ", ".min("]],
        home: "node/core/src/backoff.rs",
        // The load balancer depends on no other crate of Muster.
        exceptions: &["node/balancer/src/policy.rs"],
    },
    Rule { patterns: &[&["\"KiB\")"]], home: "node/view/src/size.rs", exceptions: &[] },
];

/// Adds the violations in a file or below a directory. Tests and comments are skipped.
fn check(path: &Path, violations: &mut Vec<String>) {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("a directory") {
            check(&entry.expect("an entry").path(), violations);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let name = path.strip_prefix(repository()).ok().and_then(Path::to_str).expect("a relative path");
        let text = fs::read_to_string(path).expect("a source file");
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        for line in lines.map(str::trim).filter(|line| !line.starts_with("//")) {
            for rule in RULES.iter().filter(|rule| rule.home != name && !rule.exceptions.contains(&name)) {
                if rule.patterns.iter().any(|texts| texts.iter().all(|text| line.contains(*text))) {
                    violations.push(format!("{name}: use {} instead of: {line}", rule.home));
                }
            }
        }
    }
}

#[test]
fn no_host_utility_is_implemented_again() {
    let mut violations = Vec::new();
    for directory in ["ctl", "node"] {
        check(&repository().join(directory), &mut violations);
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn the_files_in_the_rules_exist() {
    for rule in RULES {
        for file in rule.exceptions.iter().chain([&rule.home]) {
            assert!(repository().join(file).is_file(), "{file}");
        }
    }
}
