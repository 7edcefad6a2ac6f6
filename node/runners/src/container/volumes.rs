//! Keeps the data in an image's `VOLUME` paths.
//!
//! Every start creates a new container, for which the engine would create new, empty anonymous volumes. Each such path gets a named
//! volume instead, whose name depends only on the task and the path. Muster never removes these volumes.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use hyper::Method;
use muster_core::spec::local_data::image_volume_name;
use serde_json::{Value, json};

use super::order::{Order, TASK_LABEL};
use super::{HoldError, ask};
use crate::engine::Engine;

/// The label with a volume's path in the container.
const PATH_LABEL: &str = "muster.path";

/// Creates the volumes that are missing, and has the engine mount them.
pub(super) async fn provide(engine: &Engine, order: &mut Order, image: &Value) -> Result<(), HoldError> {
    let task = order.container["Labels"][TASK_LABEL].as_str().unwrap_or_default().to_owned();
    for path in undeclared(image, &order.container) {
        if order.loan.as_ref().is_some_and(|loan| is_on_mount(&path, &loan.folder, &order.container)) {
            return Err(HoldError::VolumeOverMount(path));
        }
        let name = image_volume_name(&order.name, &task, &path);
        let volume = json!({ "Name": name, "Labels": { TASK_LABEL: task, PATH_LABEL: path } });
        // Both engines answer with the existing volume if there is one.
        ask(engine, "creating a volume", Method::POST, "/volumes/create", Some(&volume)).await?;
        eprintln!("muster: {path} is stored in the volume {name}, on this host");
        let (list, entry) = if path.contains(':') {
            ("Mounts", json!({ "Type": "volume", "Source": name, "Target": path }))
        } else {
            ("Binds", json!(format!("{name}:{path}")))
        };
        match &mut order.container["HostConfig"][list] {
            Value::Array(entries) => entries.push(entry),
            absent => *absent = json!([entry]),
        }
    }
    Ok(())
}

/// The image's volumes at whose paths the service file mounts nothing.
fn undeclared(image: &Value, container: &Value) -> BTreeSet<String> {
    let binds = container["HostConfig"]["Binds"].as_array().into_iter().flatten();
    let mut declared: BTreeSet<String> =
        binds.filter_map(|bind| bind.as_str()?.split(':').nth(1)).map(normalized).collect();
    let in_memory = container["HostConfig"]["Tmpfs"].as_object().into_iter().flatten();
    declared.extend(in_memory.map(|(path, _)| normalized(path)));
    &volume_paths(image) - &declared
}

/// The `VOLUME` paths of an image, from the engine's description of it.
#[must_use]
pub fn volume_paths(image: &Value) -> BTreeSet<String> {
    let paths = image["Config"]["Volumes"].as_object().into_iter().flatten();
    paths.map(|(path, _)| normalized(path)).collect()
}

/// Returns whether the innermost declared volume above `path` is one of the service's mounts, which are lent in `folder`.
fn is_on_mount(path: &str, folder: &Path, container: &Value) -> bool {
    let binds = container["HostConfig"]["Binds"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let binds = binds.filter_map(|bind| bind.split_once(':'));
    let targets = binds.map(|(source, rest)| (source, normalized(rest.split(':').next().unwrap_or(rest))));
    let innermost = targets
        .filter(|(_, target)| Path::new(path).starts_with(target))
        .max_by_key(|(_, target)| target.len());
    innermost.is_some_and(|(source, _)| Path::new(source).starts_with(folder))
}

fn normalized(path: &str) -> String {
    let mut names = Vec::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => names.push(name.to_string_lossy()),
            Component::ParentDir => drop(names.pop()),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    format!("/{}", names.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_without_a_declared_volume_get_one() {
        let paths = json!({ "/data/": {}, "/data/db": {}, "/cache": {}, "/var//x/../log": {} });
        let container = json!({ "HostConfig": { "Binds": ["/srv:/data:ro", "cache:/cache/"] } });
        let found = undeclared(&json!({ "Config": { "Volumes": paths } }), &container);
        assert_eq!(Vec::from_iter(found), ["/data/db", "/var/log"]);
        assert!(undeclared(&json!({ "Config": { "Volumes": null } }), &container).is_empty());
    }

    #[test]
    fn a_volume_below_a_mount_is_recognized() {
        let container =
            json!({ "HostConfig": { "Binds": ["/run/lent/1:/var/lib/db:rw", "cache:/var/lib/db/tmp"] } });
        let paths = ["/var/lib/db/data", "/var/lib/db/tmp/x", "/var/lib/dbx"];
        assert_eq!(
            paths.map(|path| is_on_mount(path, Path::new("/run/lent"), &container)),
            [true, false, false]
        );
    }

    #[test]
    fn tasks_and_paths_that_read_alike_get_different_volumes() {
        let name = |task, path| image_volume_name("muster-a-0-1-x", task, path);
        assert_ne!(name("a/0/1-x", "/d"), name("a-0/1/x", "/d"));
        assert_ne!(name("a/0/1-x", "/d/e"), name("a/0/1-x", "/d-e"));
    }
}
