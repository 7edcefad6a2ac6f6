//! In the workspace, a test's dependency can enable a Cargo feature that `cargo run -p muster` would lack.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use crate::repository;

/// The features of the libraries in a build, each as `PACKAGE VERSION` and `FEATURE`.
#[allow(clippy::disallowed_methods, reason = "only Cargo can resolve features")]
fn features(selection: &[&str]) -> BTreeSet<(String, String)> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--prefix=none", "--format={p}|{f}|", "--edges=no-build,no-proc-macro"]);
    let output = tree.args(selection).current_dir(repository()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut all = BTreeSet::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        if let [package, features, _] = line.split('|').collect::<Vec<_>>()[..] {
            all.extend(features.split(',').map(|feature| (package.to_owned(), feature.to_owned())));
        }
    }
    all
}

#[test]
fn tests_add_no_feature_to_the_agents_dependencies() {
    let manifest = fs::read_to_string(repository().join("Cargo.toml")).expect("the manifest");
    let manifest: toml::Table = manifest.parse().expect("valid TOML");
    let (alone, tested) = (features(&["--package=muster", "--edges=no-dev"]), features(&["--workspace"]));
    let added: Vec<(&str, &str)> = tested
        .difference(&alone)
        .filter(|(package, _)| alone.iter().any(|(used, _)| used == package))
        .filter_map(|(package, feature)| Some((package.split(' ').next()?, feature.as_str())))
        .filter(|(name, _)| manifest["workspace"]["dependencies"].get(name).is_some())
        .collect();
    // This one only lets tests control the clock.
    assert_eq!(added, [("tokio", "test-util")], "enable the other features in the workspace's Cargo.toml");
}
