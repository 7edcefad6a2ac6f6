//! Resolves the owners of files.

use muster_unit_ocf::unit::{RunPlan, load, values};
use nix::unistd::{Gid, Group, Uid, User};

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

/// The declared owner of a file, or else the task's user.
pub(super) fn of_file(file: &File, account: &Account) -> Result<Owner, String> {
    let (user, group) = match file.owner.as_deref() {
        Some(owner) => owner.split_once(':').map_or((Some(owner), None), |(u, g)| (Some(u), Some(g))),
        None => (account.user.as_deref(), account.group.as_deref()),
    };
    let user = user.map(find_user).transpose()?;
    let group = group.map(find_group).transpose()?;
    Ok(Owner { user: user.map(|(uid, _)| uid), group: group.or(user.map(|(_, gid)| gid)) })
}

/// As for tasks, a number without an entry has the group with the same number.
fn find_user(name: &str) -> Result<(Uid, Gid), String> {
    let number = name.parse().ok();
    let found = number.map_or_else(|| User::from_name(name), |number| User::from_uid(Uid::from_raw(number)));
    match (found.map_err(|error| format!("cannot look up user {name}: {error}"))?, number) {
        (Some(user), _) => Ok((user.uid, user.gid)),
        (None, Some(number)) => Ok((Uid::from_raw(number), Gid::from_raw(number))),
        (None, None) => Err(format!("user {name} does not exist on this host")),
    }
}

fn find_group(name: &str) -> Result<Gid, String> {
    if let Ok(number) = name.parse() {
        return Ok(Gid::from_raw(number));
    }
    let found = Group::from_name(name).map_err(|error| format!("cannot look up group {name}: {error}"))?;
    found.map(|group| group.gid).ok_or_else(|| format!("group {name} does not exist on this host"))
}
