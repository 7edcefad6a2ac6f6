//! Becomes the program's user, with the capabilities that its sandbox allows.

use std::ffi::CString;
use std::fs::File;

use caps::{CapSet, Capability, CapsHashSet};
use muster_core::spec::SandboxSpec;
use muster_core::spec::driver::sandbox::{Selection, capability_number};
use muster_guard::account::{HostUser, find_group};
use muster_guard::protocol::TaskSpec;
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Uid, getgrouplist, setgid, setgroups, setuid};

use super::{cannot, needs_root};

/// The user and groups. They are looked up before the sandbox can hide the user database.
pub(crate) struct Identity(Option<(Uid, Gid, Vec<Gid>)>);

impl Identity {
    pub fn find(task: &TaskSpec, more_groups: &[String]) -> Result<Self, String> {
        let (uid, user) = match &task.user {
            None if task.group.is_none() && more_groups.is_empty() => return Ok(Self(None)),
            None => (Uid::effective(), None),
            Some(name) => {
                let user = HostUser::find(name).map_err(cannot(format!("find the user {name}")))?;
                (user.uid, user.entry)
            }
        };
        let gid = match &task.group {
            Some(name) => find_group(name).map_err(cannot(format!("find the group {name}")))?,
            None => user.as_ref().map_or(Gid::from_raw(uid.as_raw()), |user| user.gid),
        };
        if (uid, gid) == (Uid::effective(), Gid::effective()) && !uid.is_root() && more_groups.is_empty() {
            return Ok(Self(None));
        }
        let mut groups = match user.and_then(|user| CString::new(user.name).ok()) {
            Some(name) => getgrouplist(&name, gid).map_err(cannot("list the user's groups"))?,
            None => vec![gid],
        };
        for name in more_groups {
            groups.push(find_group(name).map_err(cannot(format!("find the group {name}")))?);
        }
        Ok(Self(Some((uid, gid, groups))))
    }

    /// The user and group, unless they stay those of this process.
    pub fn ids(&self) -> Option<(Uid, Gid)> {
        self.0.as_ref().map(|(uid, gid, _)| (*uid, *gid))
    }

    /// `users` is the user namespace to enter. That forbids changing the groups and refills the bounding set, so it comes
    /// between those two steps.
    pub fn assume(&self, sandbox: &SandboxSpec, low_ports: bool, users: Option<File>) -> Result<(), String> {
        if let Some((uid, gid, groups)) = &self.0 {
            setgroups(groups).and_then(|()| setgid(*gid)).map_err(cannot(format!("become user {uid}")))?;
        }
        if let Some(users) = users {
            if low_ports {
                return Err("low_ports has no effect with private_users: remove one of them".to_owned());
            }
            setns(users, CloneFlags::CLONE_NEWUSER).map_err(needs_root("enter the user namespace"))?;
        }
        let available = caps::read(None, CapSet::Bounding).map_err(cannot("read the capabilities"))?;
        let is_root = self.0.as_ref().map_or(Uid::effective(), |(uid, ..)| *uid).is_root();
        let is_allowed = bounding_set(sandbox);
        let ambient = ambient_set(sandbox, low_ports && !is_root, &available, &is_allowed)?;
        for capability in available.iter().filter(|capability| !is_allowed(**capability)) {
            let step = format!("remove {capability} from the bounding set");
            caps::drop(None, CapSet::Bounding, *capability).map_err(needs_root(step))?;
        }
        if let Some((uid, _)) = self.ids() {
            let changed = nix::sys::prctl::set_keepcaps(!ambient.is_empty()).and_then(|()| setuid(uid));
            changed.map_err(cannot(format!("become user {uid}")))?;
        }
        let sets = [CapSet::Inheritable, CapSet::Effective, CapSet::Permitted];
        for set in sets.into_iter().take(if is_root { 1 } else { sets.len() }) {
            caps::set(None, set, &ambient).map_err(cannot("set the capabilities"))?;
        }
        ambient.iter().try_for_each(|capability| {
            caps::raise(None, CapSet::Ambient, *capability).map_err(cannot(format!("grant {capability}")))
        })
    }
}

/// Whether the sandbox allows a capability.
fn bounding_set(sandbox: &SandboxSpec) -> impl Fn(Capability) -> bool {
    let declared =
        sandbox.capability_bounding_set.as_deref().map(|names| Selection::of(names, capability_number));
    let removed = [
        (sandbox.private_devices, Capability::CAP_MKNOD),
        (sandbox.private_devices, Capability::CAP_SYS_RAWIO),
        (sandbox.protect_kernel_modules, Capability::CAP_SYS_MODULE),
        (sandbox.protect_kernel_logs, Capability::CAP_SYSLOG),
        (sandbox.protect_clock, Capability::CAP_SYS_TIME),
        (sandbox.protect_clock, Capability::CAP_WAKE_ALARM),
    ];
    move |capability| {
        !removed.contains(&(true, capability))
            && declared.as_ref().is_none_or(|declared| declared.contains(&capability.index()))
    }
}

fn ambient_set(
    sandbox: &SandboxSpec,
    low_ports: bool,
    available: &CapsHashSet,
    is_allowed: &impl Fn(Capability) -> bool,
) -> Result<CapsHashSet, String> {
    let declared = Selection::of(&sandbox.ambient_capabilities, capability_number);
    let mut ambient = caps::all();
    ambient.retain(|capability| declared.contains(&capability.index()) && is_allowed(*capability));
    if declared.is_inverted {
        ambient.retain(|capability| available.contains(capability));
    }
    if low_ports {
        if !is_allowed(Capability::CAP_NET_BIND_SERVICE) {
            return Err("low_ports needs CAP_NET_BIND_SERVICE in capability_bounding_set".to_owned());
        }
        ambient.insert(Capability::CAP_NET_BIND_SERVICE);
    }
    match ambient.difference(available).min_by_key(|capability| capability.index()) {
        Some(missing) => Err(format!(
            "cannot grant {missing}, which the guard does not have: add CapabilityBoundingSet={missing} with \
             'systemctl edit muster-guard', then drain the node and restart its guard"
        )),
        None => Ok(ambient),
    }
}
