//! Opens the data that each release has stored, and compares it with what that release showed (`tests/stored/README.md`).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_backup::{Kit, Recipients};
use muster_cluster::raft::offline;
use muster_cluster::secrets::{self, Keyring};
use muster_core::id::{SecretName, ServiceName};
use muster_core::spec::Mode;
use muster_core::spec::file::ServiceEntry;
use muster_core::state::{State, features};
use muster_storage::history::{History, Query};
use muster_storage::keys;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The archives of each release.
const CASES: [&str; 3] = ["log", "snapshot", "members"];
const HISTORIES: [&str; 2] = ["histories/all-releases", "histories/recovered"];

fn tests_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests")
}

/// `VERSION-COMMIT` of each release.
fn releases() -> Vec<String> {
    let list = std::fs::read_to_string(tests_directory().join("releases.txt")).unwrap();
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split(' ').take(2).collect::<Vec<_>>().join("-")).collect()
}

/// An unpacked archive.
struct Recording {
    name: String,
    directory: TempDir,
    shown: Value,
}

impl Recording {
    #[expect(clippy::disallowed_methods, reason = "a test may wait for a program")]
    fn open(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let archive = tests_directory().join(format!("stored/{name}.tar.xz"));
        let mut tar = std::process::Command::new("tar");
        let status =
            tar.args(["--no-same-owner", "-xf"]).arg(archive).arg("-C").arg(directory.path()).status();
        assert!(status.unwrap().success(), "{name} is not recorded; see tests/stored/README.md");

        let shown =
            serde_json::from_slice(&std::fs::read(directory.path().join("shown.json")).unwrap()).unwrap();
        Self { name: name.to_owned(), directory, shown }
    }

    fn all() -> impl Iterator<Item = Self> {
        let of_releases =
            releases().into_iter().flat_map(|release| CASES.map(|case| format!("{release}/{case}")));
        of_releases.chain(HISTORIES.map(str::to_owned)).map(|name| Self::open(&name))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn list(&self, pointer: &str) -> &[Value] {
        self.shown.pointer(pointer).and_then(Value::as_array).unwrap()
    }

    fn nodes(&self) -> impl Iterator<Item = &str> {
        self.list("/status/nodes").iter().map(|node| node["name"].as_str().unwrap())
    }

    fn events(&self) -> Vec<(u64, String)> {
        let event = |it: &Value| (it["revision"].as_u64().unwrap(), it["kind"].as_str().unwrap().to_owned());
        self.list("/events").iter().map(event).collect()
    }

    /// Replays a node's log, and returns the state with the events of the entries. `before_entry` may change the state.
    fn replay(&self, node: &str, before_entry: impl Fn(&mut State)) -> (State, Vec<(u64, String)>) {
        let key = Arc::new(keys::storage_key(&self.path(node)).unwrap());
        let mut events = Vec::new();
        let replayed = offline::replay_with(&self.path(node).join("raft"), key, |state, of_entry| {
            events.extend(of_entry.iter().map(|event| (state.revision.0, event.kind.as_str().to_owned())));
            before_entry(state);
        });
        (replayed.unwrap().unwrap().state, events)
    }

    /// The facts that the release showed about its services, and that the state lacks.
    fn lost_services(&self, state: &State) -> Vec<String> {
        let shown = self.list("/services");
        let names: BTreeSet<&str> = shown.iter().map(|service| service["name"].as_str().unwrap()).collect();
        let stored: BTreeSet<&str> = state.services.keys().map(ServiceName::as_str).collect();
        if names != stored {
            return vec![format!("services: {stored:?} in place of {names:?}")];
        }

        let mut lost = Vec::new();
        for service in shown {
            let name = ServiceName::new(service["name"].as_str().unwrap()).unwrap();
            let mut expected = project(service, &["spec", "revision", "annotations"]);
            let placed = service["instances"].as_array().unwrap().iter().filter(|it| it["node"].is_string());
            expected["instances"] = placed.map(|it| project(it, &["id", "node", "generation"])).collect();
            missing(name.as_str(), &expected, &describe_service(state, &name), &mut lost);
        }
        lost
    }

    /// The facts that the release showed, and that the state lacks.
    fn lost_facts(&self, state: &State) -> Vec<String> {
        let mut lost = self.lost_services(state);
        let cluster = state.cluster.as_ref().unwrap();
        let stored = json!({ "id": cluster.id.to_string(), "name": cluster.name });
        missing("cluster", &project(&self.shown["status"]["cluster"], &["id", "name"]), &stored, &mut lost);

        for shown in self.list("/status/nodes") {
            let node = state.node_named(shown["name"].as_str().unwrap()).unwrap();
            let stored = json!({ "id": node.id.to_string(), "labels": node.all_labels(), "addresses": node.description.addresses });
            missing(node.name.as_str(), &project(shown, &["id", "labels", "addresses"]), &stored, &mut lost);
        }
        for shown in self.list("/users/certificates").iter().filter(|it| it["holder"] == "user") {
            let user = state.users.values().find(|user| shown["name"] == user.name.as_str());
            missing("user", &shown["role"], &json!(user.map(|user| user.role.as_str())), &mut lost);
        }
        lost
    }
}

/// Some keys of an object.
fn project(object: &Value, keys: &[&str]) -> Value {
    keys.iter().map(|key| ((*key).to_owned(), object[key].clone())).collect()
}

/// A service with the keys of `service show`.
fn describe_service(state: &State, name: &ServiceName) -> Value {
    let service = &state.services[name];
    let mut instances = Vec::new();
    for (id, slot) in state.slots_of(name) {
        for placement in &slot.placements {
            instances.push(json!({ "id": id.to_string(), "node": state.name_of(placement.node), "generation": placement.generation.0 }));
        }
    }
    let annotations: Value =
        service.annotations.iter().map(|(key, value)| (key.clone(), value.to_string())).collect();
    let mut spec = json!(ServiceEntry::from(service.spec.as_ref()));
    if let Mode::Promotable(replication) = service.spec.mode {
        // An export omits a derived number, which older releases have shown.
        spec["confirmed_by"] = json!(replication.confirmed_by());
    }
    json!({
        "spec": spec,
        "revision": service.declared.0,
        "annotations": annotations,
        "instances": instances,
    })
}

/// Adds each value of `shown` that `stored` lacks. An object may have further keys today.
fn missing(path: &str, shown: &Value, stored: &Value, lost: &mut Vec<String>) {
    match (shown, stored) {
        (Value::Object(keys), Value::Object(_)) => {
            keys.iter().for_each(|(key, value)| missing(&format!("{path}.{key}"), value, &stored[key], lost));
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).for_each(|(old, new)| missing(&format!("{path}[]"), old, new, lost));
        }
        _ if shown == stored => {}
        _ => lost.push(format!("{path}: {stored} in place of {shown}")),
    }
}

#[test]
fn every_log_and_snapshot_gives_the_state_that_its_release_showed() {
    for recording in Recording::all() {
        let name = &recording.name;
        for node in recording.nodes() {
            let (state, events) = recording.replay(node, |_| ());
            assert_eq!(recording.lost_facts(&state), [""; 0], "{name}, {node}");

            let shown = recording.events();
            let begin = events.first().map_or(u64::MAX, |(revision, _)| *revision);
            let end = recording.shown["status"]["cluster"]["revision"].as_u64().unwrap();
            let is_compared = |(revision, _): &&(u64, String)| (begin..=end).contains(revision);
            let replayed = Vec::from_iter(events.iter().filter(is_compared));
            assert!(!replayed.is_empty(), "{name}, {node}");
            assert_eq!(replayed, Vec::from_iter(shown.iter().filter(is_compared)), "{name}, {node}");

            let has_uncommitted =
                state.services.values().any(|it| it.annotations.contains_key("uncommitted"));
            assert_eq!(has_uncommitted, recording.shown["uncommitted_on"] == node, "{name}, {node}");

            let keyring = Keyring::open(&recording.path(node)).unwrap();
            for (secret, value) in recording.shown["secrets"].as_object().unwrap() {
                let secret = SecretName::new(secret).unwrap();
                let opened = secrets::open(&state, &keyring, &secret, &state.secrets[&secret]).unwrap();
                assert_eq!(opened.as_slice(), value.as_str().unwrap().as_bytes(), "{name}: {secret}");
            }
        }
    }
}

#[test]
fn the_newest_rules_would_give_old_logs_another_meaning() {
    for name in ["0.1.0-4fbe08f/log", "0.2.0-8747139/log", "0.5.0-c8e333a/log", "histories/all-releases"] {
        let recording = Recording::open(name);
        let (state, _) = recording.replay("n1", |state| state.features = features::HIGHEST);
        assert_ne!(recording.lost_facts(&state), [""; 0], "{name}");
    }
}

#[tokio::test]
async fn every_history_has_the_events_that_its_release_showed() {
    for recording in Recording::all() {
        let node = recording.shown["status"]["cluster"]["answered_by"].as_str().unwrap();
        let history = History::open(&recording.path(node).join("history"));
        let stored = history.query(Query { limit: 10_000, ..Query::default() }).await.unwrap();
        let stored: Vec<(u64, String)> =
            stored.into_iter().map(|event| (event.revision, event.kind)).collect();
        let shown = recording.events();
        assert_eq!(stored.get(..shown.len()), Some(shown.as_slice()), "{}", recording.name);
    }
}

#[test]
fn every_backup_and_kit_opens() {
    for release in releases().iter().filter(|release| !release.starts_with("0.1.")) {
        let recording = Recording::open(&format!("{release}/log"));
        let backup =
            muster_backup::read(&recording.path("backup.age"), &recording.path("backup.key")).unwrap();
        assert_eq!(recording.lost_facts(&backup.state), [""; 0], "{release}");
        let has_key = |id| backup.secret_keys.iter().any(|(own, _)| *own == id);
        assert!(backup.state.secrets.values().all(|secret| has_key(secret.key)), "{release}");

        if !["0.2.", "0.3.", "0.4."].iter().any(|without_kit| release.starts_with(without_kit)) {
            let kit = Kit::read(&recording.path("kit")).unwrap();
            assert_eq!(recording.shown["status"]["cluster"]["id"], kit.cluster, "{release}");
            let recipients = Recipients::parse(&[kit.recipient().to_owned()]).unwrap();
            let encrypted = muster_backup::encrypt(&backup, &recipients, |_, _, _, _| Ok(())).unwrap();
            muster_backup::decrypt(encrypted.as_slice(), &kit.private_keys()).unwrap();
        }
    }
}
