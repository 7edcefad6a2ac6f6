//! Adds a container's privileges, kernel parameters, limits and labels to its description for the engine.

use muster_core::spec::ContainerSpec;
use muster_core::spec::driver::container::options::device_parts;
use serde_json::{Map, Value, json};

use super::network::is_network_sysctl;

/// Kernel parameters of the network are left to the owner of that namespace.
pub(super) fn add(description: &mut Value, container: &ContainerSpec) {
    let options = &container.options;
    for (name, value) in &options.labels {
        description["Labels"][name] = json!(value);
    }
    for (name, value) in options.sysctls.iter().filter(|(name, _)| !is_network_sysctl(name)) {
        description["HostConfig"]["Sysctls"][name] = json!(value);
    }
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
