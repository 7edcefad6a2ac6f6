//! Adds a container's privileges, kernel parameters, limits and labels to its description for the engine.

use muster_core::spec::ContainerSpec;
use muster_core::spec::driver::container::options::device_parts;
use serde_json::{Map, Value, json};

/// `network_of`: the containers that use this container's network namespace, itself included. Only the owner of a namespace can
/// set its kernel parameters.
pub(super) fn add(description: &mut Value, container: &ContainerSpec, network_of: &[&ContainerSpec]) {
    let options = &container.options;
    for (name, value) in &options.labels {
        description["Labels"][name] = json!(value);
    }
    let is_network = |name: &str| name.starts_with("net.");
    let shared =
        network_of.iter().flat_map(|other| &other.options.sysctls).filter(|(name, _)| is_network(name));
    let sysctls = options.sysctls.iter().filter(|(name, _)| !is_network(name)).chain(shared);
    let tmpfs = options.tmpfs.iter().map(|entry| entry.split_once(':').unwrap_or((entry, "")));
    let devices = options.devices.iter().map(|device| {
        let (host, inside, permissions) = device_parts(device);
        json!({ "PathOnHost": host, "PathInContainer": inside, "CgroupPermissions": permissions })
    });
    let limit = |limit: Option<u64>| limit.map_or(json!(-1), |limit| json!(limit));
    let ulimits = options
        .ulimits
        .iter()
        .map(|(name, l)| json!({ "Name": name, "Soft": limit(l.soft), "Hard": limit(l.hard) }));
    let settings = [
        ("CapAdd", json!(options.cap_add)),
        ("CapDrop", json!(options.cap_drop)),
        ("SecurityOpt", json!(options.no_new_privileges.then_some(["no-new-privileges"]))),
        ("ReadonlyRootfs", json!(options.read_only.then_some(true))),
        ("Tmpfs", tmpfs.map(|(path, options)| (path.to_owned(), json!(options))).collect()),
        ("Devices", devices.collect()),
        ("ShmSize", json!(options.shm_size_bytes)),
        ("PidsLimit", json!(options.pids_max)),
        ("Sysctls", sysctls.map(|(name, value)| (name.clone(), json!(value))).collect()),
        ("Ulimits", ulimits.collect()),
    ];
    // An empty list would replace the engine's default.
    for (key, value) in settings {
        if !(value.is_null()
            || value.as_array().is_some_and(Vec::is_empty)
            || value.as_object().is_some_and(Map::is_empty))
        {
            description["HostConfig"][key] = value;
        }
    }
}
