//! Fence devices, which become `musterctl fence add` commands in comments.

use super::Cib;
use super::resource::{Primitive, Resource};
use super::xml::Element;
use crate::draft::Names;
use crate::{credential, shell_quoted};

/// Agents that cut access to storage, not power.
const STORAGE_AGENTS: [&str; 4] = ["fence_scsi", "fence_mpath", "fence_brocade", "fence_sanbox2"];
/// Agents that need Pacemaker's own daemons, or cannot report that a host is off.
const UNSUPPORTED_AGENTS: [&str; 4] = ["fence_sbd", "fence_watchdog", "fence_kdump", "fence_heuristics_ping"];

/// Removes the fence devices from the resources, and adds the commands that recreate them to the notes.
pub fn extract<'a>(cib: &Cib<'a>, resources: &mut Vec<Resource<'a>>, notes: &mut Vec<String>) {
    let mut names = Names::default();
    let mut commands = Vec::new();
    for Resource { primitives, wrappers, .. } in resources.iter_mut() {
        primitives.retain(|primitive| {
            let (class, _, agent) = primitive.agent();
            if class == "stonith" && agent.starts_with("fence_") && !UNSUPPORTED_AGENTS.contains(&agent) {
                commands.extend(device(cib, primitive, wrappers, &mut names));
            } else if class == "stonith" {
                let reason =
                    "use a fence_* agent that reports the power state, or guard.watchdog in agent.toml";
                primitive.element().mark.reject(reason);
            }
            class != "stonith"
        });
    }
    resources.retain(|resource| !resource.primitives.is_empty());
    if !commands.is_empty() {
        notes.push(
            "changed: the services rely on leases, not on fencing. To keep fencing, add and test these devices, and set \
             'fence' in the services:"
                .to_owned(),
        );
        notes.extend(commands.into_iter().map(|command| format!("  {command}")));
    }
}

fn device<'a>(
    cib: &Cib<'a>,
    primitive: &Primitive<'a>,
    wrappers: &[&'a Element],
    names: &mut Names,
) -> Vec<String> {
    let name = names.service(primitive.element().id()).name.map(|name| name.to_string()).unwrap_or_default();
    let agent = primitive.agent().2;
    let parameters = primitive.parameters(cib, wrappers);
    let mut words = ["musterctl", "fence", "add", &name, "--agent", agent].map(str::to_owned).to_vec();
    let items = |key, separators: &'static [char]| {
        let text = parameters.take(key).unwrap_or_default();
        text.split(separators).filter(|item| !item.is_empty())
    };
    let mut nodes: Vec<String> =
        items("pcmk_host_map", &[';', ' ', '\t']).map(|item| item.replacen(':', "=", 1)).collect();
    if nodes.is_empty() {
        nodes.extend(items("pcmk_host_list", &[';', ',', ' ', '\t']).map(str::to_owned));
    }
    if nodes.is_empty() {
        // Pacemaker asks the device for its hosts.
        nodes.push("NODE".to_owned());
    }
    if let [node] = nodes.as_mut_slice()
        && !node.contains('=')
        && let Some(plug) = parameters.take("plug").or_else(|| parameters.take("port"))
    {
        node.extend(["=", plug]);
    }
    words.extend(nodes.into_iter().flat_map(|node| ["--node".to_owned(), node]));
    words.extend(STORAGE_AGENTS.contains(&agent).then(|| "--storage".to_owned()));
    let mut commands = Vec::new();
    for setting in parameters.distinct() {
        if setting.name.starts_with("pcmk_") || matches!(setting.name, "action" | "plug" | "port" | "delay") {
            continue;
        }
        setting.convert();
        if credential::is_in_parameter(setting.name, setting.value) {
            let secret = names.service(&format!("{name}-{}", setting.name)).name.map(|name| name.to_string());
            let secret = secret.unwrap_or_default();
            commands.push(format!("musterctl secret create {secret} --from-file FILE"));
            words.extend(["--secret".to_owned(), format!("{}={secret}", setting.name)]);
        } else {
            words.extend(["--param".to_owned(), format!("{}={}", setting.name, setting.value)]);
        }
    }
    commands.push(words.iter().map(|word| shell_quoted(word)).collect::<Vec<_>>().join(" "));
    commands
}
