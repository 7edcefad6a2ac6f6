//! Checks the links in the documentation, both in the repository and as installed by `deploy/install.sh`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_harness::tool;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::repository;

/// All pages below a directory, except in hidden, build and corpus directories.
fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && !name.starts_with('.') && name != "target" && name != "corpus" {
            found.extend(pages(&path));
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
    found
}

/// The targets of a page's links, except external ones.
fn links(text: &str) -> Vec<String> {
    let target = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            Some(dest_url.into_string())
        }
        _ => None,
    };
    let targets = Parser::new_ext(text, Options::ENABLE_TABLES).filter_map(target);
    targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:")).collect()
}

/// The anchors of a page's headings, as GitHub generates them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut heading: Option<String> = None;
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
            Event::End(TagEnd::Heading(_)) => found.extend(heading.take().as_deref().map(anchor)),
            Event::Text(text) | Event::Code(text) => {
                heading = heading.map(|heading| heading + &text);
            }
            _ => {}
        }
    }
    found
}

fn anchor(heading: &str) -> String {
    let name = heading.trim().to_lowercase().replace(' ', "-");
    name.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

/// The dead links below a directory, and the number of links checked.
fn dead_links(root: &Path) -> (Vec<String>, usize) {
    let (mut dead, mut followed) = (Vec::new(), 0);
    for page in pages(root) {
        let text = fs::read_to_string(&page).expect("a page");
        for link in links(&text) {
            followed += 1;
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name("").join(file) };
            let is_there = match fs::read_to_string(&target) {
                Ok(text) => anchor.is_empty() || anchors(&text).contains(anchor),
                // A directory or an image.
                Err(_) => target.exists() && anchor.is_empty(),
            };
            if !is_there {
                dead.push(format!("{}: {link}", page.display()));
            }
        }
    }
    (dead, followed)
}

#[test]
fn docs_have_no_dead_links() {
    let (dead, followed) = dead_links(repository());
    assert_eq!(dead, Vec::<String>::new());
    assert!(followed > 150, "{followed} links were found");
}

#[test]
fn installed_docs_have_no_dead_links() {
    let place = tempfile::tempdir().expect("a directory");
    let (root, binaries) = (place.path().join("root"), place.path().join("binaries"));
    fs::create_dir_all(&binaries).expect("a directory");
    for name in ["muster", "musterctl"] {
        let path = binaries.join(name);
        fs::write(&path, "").expect("a file");
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("its mode");
    }
    let (dest, from) = (format!("DESTDIR={}", root.display()), format!("BINARIES={}", binaries.display()));
    let script = repository().join("deploy/install.sh").display().to_string();
    let installed = tool::run("env", &[&dest, &from, &script]).and_then(tool::Finished::success);
    installed.expect("the script to end well");
    let (dead, followed) = dead_links(&root);
    assert_eq!(dead, Vec::<String>::new());
    assert!(followed > 150, "{followed} links were found");
    let units = fs::read_dir(root.join("usr/lib/systemd/system")).expect("the units");
    for unit in units.map(|entry| entry.expect("a unit").path()).filter(|path| path.is_file()) {
        let unit = fs::read_to_string(unit).expect("a unit");
        for page in unit.lines().filter_map(|line| line.strip_prefix("Documentation=file://")) {
            assert!(root.join(page.trim_start_matches('/')).is_file(), "{page} is not installed");
        }
    }
}

/// The names of the recipes, including duplicates.
fn recipes(justfile: &str) -> Vec<&str> {
    let heads = justfile.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_lowercase()));
    let heads = heads.filter_map(|line| line.split_once(':')).filter(|(_, rest)| !rest.starts_with('='));
    heads.filter_map(|(head, _)| head.split_whitespace().next()).collect()
}

#[test]
fn documented_just_recipes_are_defined_exactly_once() {
    let justfile = fs::read_to_string(repository().join("justfile")).expect("the justfile");
    let recipes = recipes(&justfile);
    let known: BTreeSet<&str> = recipes.iter().copied().collect();
    assert_eq!(recipes.len(), known.len(), "just refuses a file that defines one twice: {recipes:?}");
    let mut named = 0;
    for page in pages(repository()) {
        let text = fs::read_to_string(&page).expect("a page");
        let starts =
            text.lines().flat_map(|line| line.split('`')).filter_map(|code| code.strip_prefix("just "));
        for recipe in starts.filter_map(|rest| rest.split_whitespace().next()) {
            named += 1;
            assert!(known.contains(recipe), "{}: there is no recipe '{recipe}'", page.display());
        }
    }
    assert!(named > 20, "{named} recipes are named");
}
