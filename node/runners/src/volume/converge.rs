//! Carries out the agent's requests to change a resource, and the clean-up after a mount holder.

use std::path::Path;
use std::time::Duration;

use muster_core::id::ServiceName;
use muster_core::volume::host::{Directive, Step, next_step};
use muster_core::volume::report::{Disk, Observation};

use super::protocol::{Change, Resource};
use super::record::{self, Connection, Record};
use super::{VolumeError, drbd, kernel, local, pool};

/// Enough to abandon, demote, remove, attach and connect. The agent asks again if more is left to do.
const MAX_STEPS: usize = 8;
/// The delay between the death of the holders and V6. The guard kills the other tasks at the same time; if a holder has exited
/// for another reason, the agent kills them within this time.
const KILL_TIME: Duration = Duration::from_secs(1);
/// The interval at which a demotion is repeated while the kernel is unmounting the file systems.
const DEMOTION_PAUSE: Duration = Duration::from_millis(50);

/// Whether a resource in this state can and should grow.
#[must_use]
pub fn needs_resize(resource: &Resource, seen: &Observation) -> bool {
    let is_usable_alone = resource.directive.is_single && seen.disk == Disk::UpToDate;
    !resource.is_local
        && seen.is_primary
        && (seen.is_in_sync() || is_usable_alone)
        && resource.volumes.iter().any(|volume| kernel::device_bytes(volume.minor) < volume.agreed_bytes)
}

pub(super) fn change(change: &Change, agent: &Path) -> Result<(), VolumeError> {
    match change {
        Change::Converge { resource, secret } => {
            for _ in 0..MAX_STEPS {
                if !take_step(resource, secret.as_deref(), agent)? {
                    break;
                }
            }
            Ok(())
        }
        Change::Verify(service) => with_record(service, |record, _| drbd::verify(record)),
        Change::Detach(service) => with_record(service, |record, seen| {
            let is_mounted = seen.is_primary && seen.holder.is_some();
            if is_mounted && seen.is_in_sync() && !seen.is_suspended { drbd::detach(record) } else { Ok(()) }
        }),
        // A promotion holds the resource's lock for as long as it waits, and the mark does not need it.
        Change::Mark(name, value) => match Record::read(&name.service)? {
            Some(record) if record.name == *name && !record.is_rolled_back => {
                pool::mark::raise(&record, *value)
            }
            Some(_) | None => Err(VolumeError("the copy is not attached".to_owned())),
        },
        Change::Down(service) => with_record(service, |record, seen| {
            if record.is_local {
                // Its mounts do not depend on the record, and a holder that has just started waits for the new one.
                local::detach(record)
            } else if !seen.is_primary {
                // A holder that has not promoted it waits for the new resource.
                drbd::down(record)
            } else if seen.holder.is_some() {
                Err(VolumeError(format!("the previous volumes of {service} are still mounted")))
            } else {
                give_up(record)
            }
        }),
    }
}

/// Acts on a resource under its lock. Does nothing if it has no record.
fn with_record(
    service: &ServiceName,
    act: impl FnOnce(&Record, Observation) -> Result<(), VolumeError>,
) -> Result<(), VolumeError> {
    let _lock = record::lock(service)?;
    let Some(record) = Record::read(service)? else { return Ok(()) };
    act(&record, record.observe_now()?)
}

/// Returns whether another step may follow.
fn take_step(resource: &Resource, secret: Option<&str>, agent: &Path) -> Result<bool, VolumeError> {
    let service = &resource.name.service;
    let _lock = record::lock(service)?;

    // The agent of a local copy may have had another run directory.
    let run_dir = agent.parent().unwrap_or(agent);
    let Some(record) = Record::read(service)?.filter(|record| !record.is_of_other_agent(run_dir)) else {
        let attaches = next_step(&resource.directive, &Observation::default()) == Some(Step::Attach);
        if attaches && resource.is_local {
            local::attach(resource, agent)?;
        } else if attaches {
            drbd::attach(resource, agent)?;
        }
        return Ok(attaches);
    };
    if !record.matches(resource) {
        return Err(VolumeError(format!("the previous copy of the volumes of {service} is still attached")));
    }

    if record.is_local {
        return Ok(false);
    }

    let seen =
        record.observe_for(resource, &record::kernel()?).map_err(VolumeError::io(record::DIRECTORY))?;
    let Some(step) = next_step(&resource.directive, &seen) else {
        if needs_resize(resource, &seen) {
            drbd::resize(resource)?;
        }
        return Ok(false);
    };

    match step {
        Step::Attach => drbd::attach(resource, agent)?,
        Step::Down => drbd::down(&record)?,
        Step::Connect { discard } => {
            if let Some(connection) = Connection::of(resource)
                && let Some(secret) = secret
            {
                drbd::connect(&record, connection, secret, discard)?;
            }
            // DRBD continues by itself. If it refuses the peer, the next attempt needs a newer directive.
            return Ok(false);
        }
        Step::Disconnect => drbd::disconnect(&record)?,
        Step::Initialize => {
            drbd::initialize(&record)?;
            return Ok(false);
        }
        Step::InitializeAlone => drbd::initialize_alone(&record)?,
        Step::Demote | Step::Abandon => give_up(&record)?,
    }
    Ok(true)
}

/// Takes one step to end the role of a primary that has no holder. No holder can promote it meanwhile, because of the lock.
fn give_up(record: &Record) -> Result<(), VolumeError> {
    match next_step(&Directive::default(), &record.observe_now()?) {
        Some(Step::Disconnect) => drbd::disconnect(record),
        Some(Step::Demote) => drbd::demote(record),
        Some(Step::Abandon) => {
            // V6: the tasks must have been killed before their writes are resumed.
            std::thread::sleep(KILL_TIME);
            // The connection may have returned.
            if record.observe_now()?.is_suspended { drbd::abandon(record) } else { Ok(()) }
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns once the copy is secondary, or another holder uses it. The guard limits the time and repeats the call.
pub(super) fn release(service: &ServiceName) -> Result<(), VolumeError> {
    loop {
        let lock = record::lock(service)?;
        let Some(record) = Record::read(service)? else { return Ok(()) };
        let seen = record.observe_now()?;
        if !seen.is_primary || seen.holder.is_some() {
            return Ok(());
        }

        // A demotion fails until the kernel has unmounted the file systems.
        if give_up(&record).is_err() {
            drop(lock);
            std::thread::sleep(DEMOTION_PAUSE);
        }
    }
}
