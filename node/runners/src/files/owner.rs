//! Resolves the owners of files.

use muster_guard::account::{self, HostUser};
use muster_unit_ocf::unit::{RunPlan, load, values};
use nix::errno::Errno;
use nix::unistd::{Gid, Uid};

use super::{Account, Failure, File};

/// The owner of a file. `None` leaves the writer's own ID.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Owner {
    pub user: Option<Uid>,
    pub group: Option<Gid>,
}

/// Fills in the user and group of a systemd unit.
pub(super) fn of_unit(account: &Account) -> Result<Account, Failure> {
    let Some(name) = &account.unit else { return Ok(account.clone()) };
    let failed = |error: String| Failure::new(None, format!("cannot determine the user of {name}: {error}"));
    let unit = load::find(name).map_err(|error| failed(error.to_string()))?;
    let plan = RunPlan::read(&unit, values::of_this_host()).map_err(|error| failed(error.to_string()))?;
    Ok(Account { user: plan.user, group: plan.group, unit: account.unit.clone() })
}

/// The declared owner of a file, or else the task's user. For a container, a number is always an ID: the names of the host do
/// not apply inside it.
pub(super) fn of_file(file: &File, account: &Account, is_container: bool) -> Result<Owner, String> {
    let (user, group) = match file.owner.as_deref() {
        Some(owner) => owner.split_once(':').map_or((Some(owner), None), |(u, g)| (Some(u), Some(g))),
        None => (account.user.as_deref(), account.group.as_deref()),
    };

    let id = |name: &str| if is_container { name.parse::<u32>().ok() } else { None };
    let find_user = |name: &str| {
        id(name)
            .map_or_else(|| HostUser::find(name), HostUser::with_id)
            .map_err(|errno| failed("user", name, errno))
    };
    let find_group = |name: &str| match id(name) {
        Some(number) => Ok(Gid::from_raw(number)),
        None => account::find_group(name).map_err(|errno| failed("group", name, errno)),
    };

    let user = user.map(find_user).transpose()?;
    let group = group.map(find_group).transpose()?;
    Ok(Owner { user: user.as_ref().map(|user| user.uid), group: group.or(user.map(|user| user.gid)) })
}

fn failed(kind: &str, name: &str, errno: Errno) -> String {
    match errno {
        Errno::ENOENT => format!("{kind} {name} does not exist on this host"),
        errno => format!("cannot look up {kind} {name}: {errno}"),
    }
}
