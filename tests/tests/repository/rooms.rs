//! The rooms of the code know only what stands below them, as ARCHITECTURE.md says.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// A package's rooms, the modules of its root, from the lowest to the highest: each may import only what stands before it.
/// Those on one line may know each other.
type House = (&'static str, &'static [&'static str]);

const AGENT: House = (
    "node/src",
    &[
        "clock",
        "raft_thread",
        "blocking",
        "catch_up",
        "notify",
        "submit",
        "token",
        "request_ids",
        "api_error",
        "demo_service",
        "held_address",
        "engine",
        "held_container",
        "held_mount",
        "cluster_clock",
        "seal",
        "storage",
        "seed",
        "telemetry",
        "config",
        "guard_link",
        "fixture",
        "task_logs",
        "driver",
        "foreground",
        "agent",
        "whereabouts",
        "followers",
        "security",
        "peers",
        "raft",
        "acks",
        "leader_view",
        "proposer",
        "replica",
        "follow",
        "renewal",
        "secrets",
        "monitor",
        "handles",
        "controller",
        "api",
        "http",
        "node",
        "command",
        "program",
    ],
);

const CTL: House = (
    "ctl/src",
    &[
        "clock",
        "exit",
        "out",
        "terminal",
        "when",
        "on_host",
        "file",
        "context failure import output",
        "editor",
        "progress",
        "view",
        "client",
        "cli complete",
        "run",
        "wait",
        "command",
    ],
);

/// They meet in `handles`.
const STRANGERS: [&str; 3] = ["agent", "api", "controller"];

/// Crates that appear only in the files whose paths begin so.
const KEPT_IN: [(&str, &str); 3] = [
    ("openraft", "node/src/raft"),
    ("raft_log", "node/src/storage/log"),
    ("sled", "node/src/storage/history"),
];

/// What would give the core a clock, chance or IO.
const CRATES_NOT_IN_CORE: [&str; 7] = ["getrandom", "nix", "openraft", "prost", "sled", "tokio", "tonic"];
const STD_NOT_IN_CORE: [&str; 6] = ["env", "fs", "io", "os", "process", "thread"];

/// A file without its comments and tests.
struct Source {
    path: String,
    code: String,
}

/// All of them below a directory of the repository.
fn sources(directory: &str) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository");
    let mut found = Vec::new();
    for entry in fs::read_dir(root.join(directory)).expect("a directory") {
        let entry = entry.expect("an entry");
        let path = format!("{directory}/{}", entry.file_name().display());
        if entry.path().is_dir() {
            found.extend(if path.ends_with("/tests") { Vec::new() } else { sources(&path) });
        } else if path.ends_with(".rs") && !path.ends_with("/tests.rs") {
            let code = without_tests(&fs::read_to_string(entry.path()).expect("a source"));
            found.push(Source { path, code });
        }
    }
    found
}

/// The lines keep their numbers.
fn without_tests(text: &str) -> String {
    let begins = |at: &usize| text[*at..].lines().nth(1).is_some_and(|line| line.contains("mod tests"));
    let tests = text.match_indices("#[cfg(test)]").map(|(at, _)| at).find(begins);
    let lines = text[..tests.unwrap_or(text.len())].lines();
    let code = |line: &str| if line.trim_start().starts_with("//") { String::new() } else { line.to_owned() };
    lines.map(|line| code(line) + "\n").collect()
}

fn is_of_a_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c| !is_of_a_word(c)).next().unwrap_or_default()
}

/// What the code names right behind a path such as `crate::`, each with its line.
fn named<'a>(code: &'a str, path: &str) -> Vec<(usize, &'a str)> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices(path).filter(|(at, _)| !code[..*at].ends_with(is_of_a_word)) {
        let (line, behind) = (code[..at].matches('\n').count() + 1, &code[at + path.len()..]);
        match behind.strip_prefix('{') {
            Some(group) => found.extend(members(group).into_iter().map(|name| (line, name))),
            None => found.push((line, first_word(behind))),
        }
    }
    found
}

/// With what each member of a group begins.
fn members(group: &str) -> Vec<&str> {
    let (mut found, mut begin, mut depth) = (Vec::new(), 0, 0);
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            '}' | ',' if depth == 0 => {
                found.push(first_word(&group[begin..at]));
                begin = at + 1;
                if c == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    found.retain(|name| !name.is_empty());
    found
}

/// What stands against the order of a house.
fn breaches((directory, rooms): House) -> Vec<String> {
    let height = |room: &str| rooms.iter().position(|level| level.split(' ').any(|name| name == room));
    let (mut wrong, mut seen) = (Vec::new(), BTreeSet::new());
    for Source { path, code } in sources(directory) {
        let room = first_word(&path[directory.len() + 1..]).to_owned();
        if ["lib", "main"].contains(&room.as_str()) {
            continue;
        }
        let Some(own) = height(&room) else {
            wrong.push(format!("{path}: its room '{room}' has no place in {}", file!()));
            continue;
        };
        for (line, other) in named(&code, "crate::").into_iter().filter(|(_, other)| *other != room) {
            let why = match height(other) {
                Some(_) if [room.as_str(), other].iter().all(|name| STRANGERS.contains(name)) => {
                    "they don't know each other, and meet in 'handles'"
                }
                Some(theirs) if theirs > own => "a room imports only what stands below it",
                _ => continue,
            };
            wrong.push(format!("{path}:{line}: '{room}' imports '{other}': {why} ({})", file!()));
        }
        seen.insert(room);
    }
    let gone = rooms.iter().flat_map(|level| level.split(' ')).filter(|room| !seen.contains(*room));
    wrong.extend(gone.map(|room| format!("{directory}: there is no room '{room}' any more ({})", file!())));
    wrong
}

fn assert_none(wrong: &[String]) {
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn a_room_knows_only_those_below_it() {
    assert_none(&[breaches(AGENT), breaches(CTL)].concat());
}

#[test]
fn what_may_be_replaced_appears_in_one_place() {
    let mut wrong = Vec::new();
    for Source { path, code } in ["node", "ctl", "proto", "tests"].into_iter().flat_map(sources) {
        for (name, place) in KEPT_IN.into_iter().filter(|(_, place)| !path.starts_with(place)) {
            let uses = named(&code, &format!("{name}::")).into_iter();
            wrong.extend(uses.map(|(line, _)| format!("{path}:{line}: {name} appears only under {place}*")));
        }
    }
    assert_none(&wrong);
}

#[test]
fn the_core_has_no_clock_no_chance_and_no_io() {
    let mut wrong = Vec::new();
    for Source { path, code } in sources("node/core/src") {
        let crates = CRATES_NOT_IN_CORE.iter().flat_map(|name| {
            named(&code, &format!("{name}::")).into_iter().map(move |(line, _)| (line, *name))
        });
        let std = named(&code, "std::").into_iter().filter(|(_, name)| STD_NOT_IN_CORE.contains(name));
        let time = named(&code, "std::time::").into_iter().filter(|(_, name)| *name != "Duration");
        let told =
            |(line, name)| format!("{path}:{line}: the core has no '{name}': time and chance are arguments");
        wrong.extend(crates.chain(std).chain(time).map(told));
    }
    assert_none(&wrong);
}

#[test]
fn imports_are_found_however_they_are_written() {
    let text = "use crate::{a, b::{c, d},\n e};\n// crate::f\nfn g() { crate::h::i(); xcrate::j(); }\n\
                #[cfg(test)]\nmod tests { use crate::k; }\n";
    assert_eq!(named(&without_tests(text), "crate::"), [(1, "a"), (1, "b"), (1, "e"), (4, "h")]);
}
