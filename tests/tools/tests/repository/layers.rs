//! The dependency rules of ARCHITECTURE.md that Cargo does not enforce.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::repository;

/// The dependencies of a crate, including those that it has through other crates of this workspace.
fn dependencies(directory: &str) -> BTreeSet<String> {
    let manifest = |directory: &str| -> toml::Table {
        let text = fs::read_to_string(repository().join(directory).join("Cargo.toml")).expect("a manifest");
        text.parse().expect("valid TOML")
    };
    let (workspace, package) = (manifest("."), manifest(directory));
    let mut all = BTreeSet::new();
    for name in
        package.get("dependencies").and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys)
    {
        all.insert(name.clone());
        let path =
            workspace["workspace"]["dependencies"].get(name).and_then(|entry| entry.get("path")?.as_str());
        all.extend(path.map(dependencies).unwrap_or_default());
    }
    all
}

#[test]
fn lower_layers_do_not_depend_on_io_raft_or_grpc() {
    let rules: [(&str, &[&str]); 8] = [
        ("node", &["muster-import", "musterctl"]),
        ("ctl/commands", &["muster-http", "muster-import"]),
        ("node/core", &["getrandom", "nix", "openraft", "prost", "sled", "tokio", "tonic"]),
        ("node/guard", &["tokio"]),
        ("node/host", &["openraft", "tonic"]),
        ("node/auth", &["openraft"]),
        ("node/controller", &["muster-api", "muster-host"]),
        ("node/api", &["muster-controller"]),
    ];
    for (directory, forbidden) in rules {
        let all = dependencies(directory);
        assert!(!all.is_empty(), "{directory} has no dependencies");
        for name in forbidden {
            assert!(!all.contains(*name), "{directory} must not depend on {name}");
        }
    }
}

#[test]
fn the_core_uses_no_io_from_the_standard_library() {
    fn check(path: &Path) {
        if path.is_dir() {
            return fs::read_dir(path)
                .expect("a directory")
                .for_each(|entry| check(&entry.expect("an entry").path()));
        }
        let text = fs::read_to_string(path).expect("a source file");
        for module in ["env", "fs", "io", "os", "process", "thread", "time::Instant", "time::SystemTime", "{"]
        {
            assert!(!text.contains(&format!("std::{module}")), "{} uses std::{module}", path.display());
        }
    }
    check(&repository().join("node/core/src"));
}

#[test]
fn the_clippy_settings_of_the_commands_include_those_of_the_workspace() {
    let read = |path: &str| fs::read_to_string(repository().join(path)).expect("a clippy.toml");
    let own = read("ctl/commands/clippy.toml");
    for line in read("clippy.toml").lines() {
        assert!(own.lines().any(|it| it == line), "ctl/commands/clippy.toml lacks: {line}");
    }
}
