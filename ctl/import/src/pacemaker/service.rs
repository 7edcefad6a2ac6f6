//! Converts resources that run together to one service.

use muster_core::spec::file::{Choice, ModeName, MountEntry};
use muster_core::spec::{Enforcement, OnQuorumLoss};

use super::Cib;
use super::primitive::{self, Converted};
use super::resource::Resource;
use super::settings::{self, INFINITY, Settings};
use super::xml::Element;
use crate::draft::{Draft, Names};
use crate::mark;

/// The priority of a service that sets none, which corresponds to Pacemaker's 0.
const DEFAULT_PRIORITY: i32 = 50;

/// Converts a non-empty list of resources in start order.
pub fn convert<'a>(cib: &Cib<'a>, members: &[&Resource<'a>], names: &mut Names) -> Draft {
    // A file system or an address usually exists for the sake of another resource, which gives the better name.
    let is_auxiliary = |resource: &Resource<'_>| {
        resource
            .primitives
            .iter()
            .all(|it| matches!(it.agent().2, "Filesystem" | "IPaddr2" | "IPaddr" | "IPv6addr"))
    };
    let main = members.iter().rfind(|resource| !is_auxiliary(resource)).or(members.first());
    let mut draft =
        Draft { entry: names.service(main.map_or("", |main| main.element.id())), ..Draft::default() };
    let title =
        members.iter().map(|it| format!("{} {}", it.element.tag, it.element.id())).collect::<Vec<_>>();
    draft.notes.push(format!("From {}", mark::shortened(&title.join(", "))));
    if members.len() > 1 {
        draft
            .notes
            .push("changed: these resources are colocated and ordered, so they are one service".to_owned());
    }
    add_tasks(cib, members, &mut draft);
    let meta = meta(cib, members);
    if let Some(clone) = members.iter().find(|resource| resource.is_clone()) {
        set_mode(cib, clone, &meta, &mut draft);
    }
    set_policies(&meta, &mut draft);
    for member in members {
        check_is_running(cib, member, &mut draft);
    }
    draft
}

/// The meta attributes of a service, most specific first.
pub fn meta<'a>(cib: &Cib<'a>, members: &[&Resource<'a>]) -> Settings<'a> {
    let primitives = members.iter().flat_map(|member| &member.primitives).flat_map(|primitive| &primitive.0);
    let wrappers = members.iter().flat_map(|member| &member.wrappers);
    let owners: Vec<&Element> =
        primitives.chain(wrappers).copied().chain(cib.sections("rsc_defaults")).collect();
    cib.settings(&owners, "meta_attributes")
}

fn add_tasks<'a>(cib: &Cib<'a>, members: &[&Resource<'a>], draft: &mut Draft) {
    let mut names = Names::default();
    let mut mounts = Vec::<MountEntry>::new();
    let mut used = 0;
    for member in members {
        for found in &member.primitives {
            let id = found.element().id();
            match primitive::convert(cib, found, &member.wrappers, names.task(id), draft) {
                Ok(Converted::Mount(mount)) => mounts.push(mount),
                Ok(Converted::Task(mut task)) => {
                    // Beyond the limit the service is invalid anyway, and the copies would only take memory.
                    if task.vip.is_none() && draft.entry.task.len() <= muster_core::spec::validate::MAX_TASKS
                    {
                        task.mounts.clone_from(&mounts);
                        used = mounts.len();
                    }
                    draft.entry.task.push(*task);
                }
                Err(reason) => {
                    found.element().mark.reject(&reason);
                    draft.blockers.push(format!("{id}: {reason}"));
                }
            }
        }
    }
    for mount in &mounts[used..] {
        let mount = serde_json::to_string(mount).unwrap_or_default();
        draft.blockers.push(format!("no task follows the mount {mount}; add it to the tasks that use it"));
    }
    let is_shared = |mount: &MountEntry| !matches!(mount.r#type.as_deref(), Some("bind" | "tmpfs"));
    if mounts.iter().any(is_shared) && !members.iter().any(|member| member.is_clone()) {
        draft.entry.enforcement = Some(Choice(Enforcement::User));
        draft.notes.push(
            "changed: shared storage needs enforcement = \"user\", and ext4 needs multiple mount protection \
             ('tune2fs -O mmp DEVICE')"
                .to_owned(),
        );
    }
}

fn set_mode(cib: &Cib<'_>, clone: &Resource<'_>, meta: &Settings<'_>, draft: &mut Draft) {
    if meta.take_as("promotable", settings::boolean).unwrap_or(clone.element.tag == "master") {
        let advice = clone.primitives.iter().find_map(|primitive| match primitive.agent().2 {
            "pgsql" | "pgsqlms" => Some("use the postgres driver"),
            "redis" => Some("start from examples/redis-replicated.toml"),
            "mysql" | "mariadb" | "galera" => Some("start from examples/mariadb.toml"),
            "drbd" => Some("use shared storage, or a promotable service that replicates its own data"),
            _ => None,
        });
        let advice = advice.unwrap_or("write role commands for a promotable service");
        draft.blockers.push(format!("Muster does not promote resource agents; {advice}"));
        // In any other mode, removing the comment signs would start several unmanaged copies.
        draft.entry.mode = Some(Choice(ModeName::Promotable));
        draft.entry.count = meta.take_as("clone-max", |text| text.parse().ok());
        return;
    }
    let number = |name| meta.take_as(name, |text| text.parse::<u32>().ok());
    let count = number("clone-max");
    let per_node = number("clone-node-max").unwrap_or(1);
    meta.take_as("globally-unique", |text| settings::boolean(text).filter(|is_unique| !is_unique));
    let nodes = u32::try_from(cib.nodes.len()).unwrap_or(u32::MAX);
    if count.is_none() && per_node == 1 {
        draft.entry.mode = Some(Choice(ModeName::Everywhere));
    } else {
        draft.entry.mode = Some(Choice(ModeName::Replicated));
        draft.entry.count = Some(count.unwrap_or(nodes));
        draft.entry.placement.max_per_node = Some(per_node);
    }
    let continues =
        cib.properties().get("no-quorum-policy").is_some_and(|policy| matches!(policy, "ignore" | "freeze"));
    draft.entry.on_quorum_loss = (!continues).then_some(Choice(OnQuorumLoss::Stop));
}

fn set_policies(meta: &Settings<'_>, draft: &mut Draft) {
    // The threshold counts the failure that causes the move; `attempts` counts the restarts before it.
    draft.entry.restart.attempts = meta.take_as("migration-threshold", |text| {
        u32::try_from(settings::score(text).filter(|threshold| *threshold < INFINITY)? - 1).ok()
    });
    draft.entry.restart.window = meta.take_as("failure-timeout", settings::duration);
    let priority = meta.take_as("priority", settings::score).filter(|priority| *priority != 0);
    draft.entry.priority = priority.and_then(|priority| {
        let converted = (DEFAULT_PRIORITY + priority).clamp(0, 100);
        draft
            .notes
            .push(format!("changed: priority {priority} became {converted}, because Muster's default is 50"));
        u32::try_from(converted).ok()
    });
}

/// Blocks a service that Pacemaker would not start, because `apply` would.
fn check_is_running<'a>(cib: &Cib<'a>, resource: &Resource<'a>, draft: &mut Draft) {
    let defaults = cib.sections("rsc_defaults");
    for primitive in &resource.primitives {
        let own =
            cib.settings(&[&primitive.0[..], &resource.wrappers, &defaults].concat(), "meta_attributes");
        let is_stopped = |role: &str| role.eq_ignore_ascii_case("stopped");
        let wrappers = cib.settings(&resource.wrappers, "meta_attributes");
        let id = primitive.element().id();
        if [&own, &wrappers].iter().any(|meta| meta.take("target-role").is_some_and(is_stopped)) {
            draft
                .blockers
                .push(format!("{id} is disabled (target-role=Stopped), and 'apply' would start it"));
        }
        if own.take_as("is-managed", settings::boolean) == Some(false)
            || own.take_as("maintenance", settings::boolean) == Some(true)
        {
            draft.blockers.push(format!("{id} is unmanaged, so stopping Pacemaker does not stop it"));
        }
    }
    if cib.properties().take_as("maintenance-mode", settings::boolean) == Some(true) {
        draft
            .blockers
            .push("the cluster is in maintenance mode, so stopping Pacemaker stops no resource".to_owned());
    }
}
