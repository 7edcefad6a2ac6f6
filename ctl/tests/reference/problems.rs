//! Generates the tables of `docs/reference/problems.md` from the table of kinds, and checks the commands on that page.

use std::fs;

use clap::CommandFactory;
use muster_commands::cli::Cli;
use muster_core::problem::kind::{self, Group, Kind, Remedy};

use super::{repository, settle_file};

const BEGIN: &str = "<!-- generated -->\n";
const END: &str = "<!-- end of generated -->\n";
/// The groups in the order of their tables.
const GROUPS: [Group; 5] = [Group::Cluster, Group::Host, Group::Promotable, Group::Volumes, Group::Routes];

fn row(kind: &Kind) -> String {
    let step = match kind.remedy {
        Remedy::InMessage => None,
        Remedy::Step(text) => Some(text.replace('\'', "`")),
    };
    let link = kind.runbook.map(|it| format!("([runbook]({}))", it.path().replacen("docs", "..", 1)));
    let remedy = step.into_iter().chain(link).collect::<Vec<_>>().join(" ");
    format!("| `{}` | {} | {} | {remedy} |\n", kind.name, kind.severity.as_str(), kind.meaning)
}

/// The page with current tables.
fn page() -> String {
    let old = fs::read_to_string(repository().join("docs/reference/problems.md")).expect("the page");
    let (mut new, mut rest) = (String::new(), old.as_str());
    for group in GROUPS {
        let (before, table) = rest.split_once(BEGIN).expect("a table for each group");
        rest = table.split_once(END).expect("the end of the table").1;
        let rows: String = kind::ALL.iter().filter(|kind| kind.group == group).map(row).collect();
        new.extend([
            before,
            BEGIN,
            "| kind | severity | meaning | remedy |\n|---|---|---|---|\n",
            rows.as_str(),
            END,
        ]);
    }
    new + rest
}

#[test]
fn problem_kinds_match_the_reference_page() {
    let page = page();
    for kind in kind::ALL {
        assert_eq!(page.matches(&format!("\n| `{}` |", kind.name)).count(), 1, "{}", kind.name);
    }
    settle_file("problems.md", &page);
}

#[test]
fn every_command_on_the_page_of_problems_exists() {
    let (root, page) = (Cli::command(), page());
    for line in page.split('`').filter_map(|code| code.strip_prefix("musterctl ")) {
        let mut command = &root;
        for word in line.split_whitespace() {
            if command.has_subcommands() {
                command =
                    command.find_subcommand(word).unwrap_or_else(|| panic!("there is no 'musterctl {line}'"));
            }
        }
    }
}
