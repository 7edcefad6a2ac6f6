//! Turns the flags of `service upgrade` into a command.

use muster_auth::api_error::ApiError;
use muster_core::id::ServiceName;
use muster_core::promotion::upgrade::{Installation, UpgradeRequest};
use muster_core::refusal::Refusal;
use muster_core::spec::driver::postgres::Programs;
use muster_core::state::State;
use muster_core::state::replica_sets::PromotionCommand;
use muster_proto::v1;
use v1::upgrade_act::Request;

use super::Prepared;
use crate::ops::convert;

pub(super) fn prepare(
    state: &State,
    service: &ServiceName,
    act: v1::UpgradeAct,
) -> Result<Prepared, ApiError> {
    let (request, done, unchanged) = match convert::required(act.request, "upgrade.request")? {
        Request::Start(start) => {
            let is_check_only = start.check_only;
            let to = Box::new(target(state, service, start)?);
            let done = if is_check_only { "is being checked for an upgrade" } else { "is being upgraded" };
            let done = format!("{done} to {}", to.name());
            let unchanged = format!("already has an upgrade to {}", to.name());
            (UpgradeRequest::Start { to, is_check_only }, done, unchanged)
        }
        Request::RollBack(accept_loss) => (
            UpgradeRequest::RollBack { accept_loss },
            "is returning to its old major version".to_owned(),
            "already uses its old major version, or is returning to it".to_owned(),
        ),
        Request::Finish(_) => (
            UpgradeRequest::Finish,
            "is deleting the data of its old major version".to_owned(),
            "has already finished its upgrade".to_owned(),
        ),
    };
    Ok(Prepared {
        command: PromotionCommand::Upgrade(request),
        done: format!("service {service} {done}"),
        unchanged: format!("service {service} {unchanged}"),
        warnings: Vec::new(),
    })
}

/// The new installation. Keys that the request omits are derived from the present one.
fn target(state: &State, name: &ServiceName, start: v1::StartUpgrade) -> Result<Installation, Refusal> {
    let refuse = |why: &str| Refusal::Promotion { service: name.clone(), why: why.to_owned() };
    let service = state.services.get(name).ok_or_else(|| Refusal::NoSuchService(name.clone()))?;
    let current = service.spec.replicated_task().and_then(|task| task.driver.as_postgres());
    let current = current.ok_or_else(|| {
        refuse("only a service with the postgres driver can be upgraded; change its file and apply it")
    })?;
    let programs = Programs::new(start.version, start.bin);
    let data = match current.programs.version.zip(programs.version) {
        _ if !start.data.is_empty() => Some(start.data),
        // The command is being repeated.
        _ if programs == current.programs => Some(current.data.clone()),
        Some((old, new)) => {
            replace_version(&current.data, old, new).or_else(|| beside_default(&current.data, name, old, new))
        }
        None => None,
    };
    let data =
        data.ok_or_else(|| refuse("the new version needs its own data directory; name it with --data"))?;
    let archive = match (start.archive_command.is_empty(), start.restore_command.is_empty()) {
        (true, true) => current.archive.clone(),
        (false, false) => Some((start.archive_command, start.restore_command)),
        (true, false) | (false, true) => {
            return Err(refuse("set both --archive-command and --restore-command, or neither"));
        }
    };
    Ok(Installation { programs, data, archive })
}

/// Replaces the component of a path that is the old version, as in `/var/lib/postgresql/15/main`.
fn replace_version(path: &str, old: u32, new: u32) -> Option<String> {
    let path = format!("{path}/");
    let (before, after) = path.rsplit_once(&format!("/{old}/"))?;
    Some(format!("{before}/{new}/{after}").trim_end_matches('/').to_owned())
}

/// Appends the version to the directory that a service gets by default, which has none.
fn beside_default(path: &str, service: &ServiceName, old: u32, new: u32) -> Option<String> {
    let default = format!("/var/lib/postgresql/{service}");
    // A service name cannot contain this separator, so the directory is no other service's default.
    (path == default || path == format!("{default}+{old}")).then(|| format!("{default}+{new}"))
}

#[cfg(test)]
mod tests {
    use super::{ServiceName, beside_default, replace_version};

    #[test]
    fn the_default_directory_gets_the_version_once() {
        let service = ServiceName::new("db").unwrap();
        let paths = ["/var/lib/postgresql/db", "/var/lib/postgresql/db+15", "/srv/db"];
        let new = Some("/var/lib/postgresql/db+18".to_owned());
        assert_eq!(paths.map(|path| beside_default(path, &service, 15, 18)), [new.clone(), new, None]);
    }

    #[test]
    fn only_a_whole_component_is_a_version() {
        let paths = ["/var/lib/postgresql/15/main", "/srv/15", "/srv/db15/main", "/srv/150/main"];
        let replaced = paths.map(|path| replace_version(path, 15, 18));
        assert_eq!(
            replaced,
            [Some("/var/lib/postgresql/18/main".to_owned()), Some("/srv/18".to_owned()), None, None]
        );
    }
}
