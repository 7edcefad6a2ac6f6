//! Limits that a host cannot enforce. The container runs without them: a service must be able to fail over to a smaller host.

use serde_json::{Value, json};

const NANOS_PER_CORE: u64 = 1_000_000_000;

/// A key of the service file.
struct Limit {
    key: &'static str,
    /// Its name in the engine's `HostConfig`.
    field: &'static str,
    /// The error messages of Docker, crun and runc on a host without the controller.
    refusals: &'static [&'static str],
}

const CPU: Limit = Limit {
    key: "cpu_max",
    field: "NanoCpus",
    refusals: &["NanoCPUs can not be set", "controller `cpu` is not available", "cpu.max: no such file"],
};
const MEMORY: Limit = Limit {
    key: "memory_max",
    field: "Memory",
    refusals: &["controller `memory` is not available", "memory.max: no such file"],
};

impl Limit {
    fn of(&self, container: &Value) -> u64 {
        container["HostConfig"][self.field].as_u64().unwrap_or_default()
    }
}

/// Lowers or removes the limit for which the engine refused the container, and returns a note for the log. `None`: the refusal has
/// another cause.
pub(super) fn relax(container: &mut Value, refusal: &str) -> Option<String> {
    // Docker: "Range of CPUs is from 0.01 to 2.00, as there are only 2 CPUs available".
    let cores = refusal.split_once("there are only ").and_then(|(_, rest)| rest.split_once(" CPUs"));
    if let Some(cores) = cores.and_then(|(number, _)| number.parse::<u64>().ok()) {
        let most = cores.checked_mul(NANOS_PER_CORE).filter(|most| *most < CPU.of(container))?;
        container["HostConfig"][CPU.field] = json!(most);
        return Some(format!("{} is lowered to {cores}00%, the total of this host", CPU.key));
    }
    let is_refused =
        |limit: &Limit| limit.of(container) > 0 && limit.refusals.iter().any(|words| refusal.contains(words));
    let limit = [CPU, MEMORY].into_iter().find(is_refused)?;
    container["HostConfig"].as_object_mut()?.remove(limit.field);
    Some(not_enforced(&limit))
}

/// Notes for the log on the limits that the engine left out by itself.
pub(super) fn dropped(requested: &Value, known: &Value) -> Vec<String> {
    let is_dropped = |limit: &&Limit| limit.of(requested) > 0 && limit.of(known) == 0;
    [MEMORY, CPU].iter().filter(is_dropped).map(not_enforced).collect()
}

fn not_enforced(limit: &Limit) -> String {
    format!("{} is not enforced: the engine has no controller for it on this host", limit.key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_an_engine_left_out_is_noticed() {
        let requested = json!({ "HostConfig": { "Memory": 64, "NanoCpus": 5 } });
        let known = json!({ "HostConfig": { "Memory": 0, "NanoCpus": 5 } });
        assert_eq!(dropped(&requested, &known), [not_enforced(&MEMORY)]);
        assert!(dropped(&json!({}), &known).is_empty());
    }

    #[test]
    fn each_refusal_of_a_limit_is_retried_once() {
        let mut container = json!({ "HostConfig": { "Memory": 64, "NanoCpus": 8 * NANOS_PER_CORE } });
        assert_eq!(relax(&mut container, "port is already allocated"), None);
        let too_many = "Range of CPUs is from 0.01 to 2.00, as there are only 2 CPUs available";
        assert_eq!(
            relax(&mut container, too_many).unwrap(),
            "cpu_max is lowered to 200%, the total of this host"
        );
        assert_eq!(CPU.of(&container), 2 * NANOS_PER_CORE);
        assert_eq!(relax(&mut container, too_many), None);
        let missing = "crun: the requested cgroup controller `cpu` is not available: OCI runtime error";
        assert_eq!(relax(&mut container, missing), Some(not_enforced(&CPU)));
        assert_eq!(container["HostConfig"], json!({ "Memory": 64 }));
        assert_eq!(relax(&mut container, missing), None);
    }
}
