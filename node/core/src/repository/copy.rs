//! The spec of a service that `service restore --as` creates (B16).

use std::collections::BTreeSet;

use crate::id::ServiceName;
use crate::spec::backup::BackupPolicy;
use crate::spec::clients::port_option;
use crate::spec::mount::Device;
use crate::spec::{
    Driver, ExecSpec, Mode, Mount, PlacementSpec, Replication, Restart, ServiceSpec, TaskSpec,
};
use crate::state::State;

/// The ports of copies. They are below the kernel's range for outgoing connections.
const PORTS: std::ops::Range<u16> = 25432..32768;

/// PostgreSQL's limit of background workers, such as the scheduler pg_cron.
pub const WORKER_LIMIT: &str = "max_worker_processes";

/// Gives a database another directory and port.
fn relocate(task: &mut TaskSpec, name: &ServiceName, port: u16) -> Result<(), String> {
    match &mut task.driver {
        Driver::Postgres(postgres) => {
            for path in &mut postgres.directories.tablespaces {
                *path = format!("{path}-{name}");
            }
            postgres.data = format!("{}-{name}", postgres.data);
            postgres.port = port;
            postgres.directories.wal = None;
            postgres.adopt = None;

            // A worker could act on the original, whose address it finds in the restored data.
            postgres.settings.parameters.retain(|name, _| !name.eq_ignore_ascii_case(WORKER_LIMIT));
            postgres.settings.parameters.insert(WORKER_LIMIT.to_owned(), "0".to_owned());

            // The certificate may be among the files, which the copy does not get.
            if !task.files.is_empty() {
                postgres.tls = None;
            }
        }
        Driver::Exec(exec) => {
            let Some(role) = &mut task.role else { return Ok(()) };

            let (index, _) = port_option(&exec.command)
                .ok_or("a copy needs another port, and its command has no option --port; add that option")?;
            let without_port = exec.command[index].trim_end_matches(|c: char| c.is_ascii_digit());
            exec.command[index] = format!("{without_port}{port}");
            exec.runtime_directory = None;
            exec.clean_up = None;

            role.data = format!("{}-{name}", role.data);
            role.adopt = None;
        }
        Driver::Mount(_)
        | Driver::Ocf(_)
        | Driver::Unit(_)
        | Driver::Container(_)
        | Driver::Vip(_)
        | Driver::Claim(_) => {}
    }
    Ok(())
}

fn is_volume(mount: &Mount) -> bool {
    matches!(mount.device, Device::Volume(_))
}

/// Replaces an application, which would use the original's ports, databases and queues. It only keeps the volumes mounted.
fn idle_task(original: &TaskSpec) -> TaskSpec {
    let command = ["sleep", "infinity"].map(str::to_owned).into();
    let driver = Driver::Exec(ExecSpec { command, ..ExecSpec::default() });

    let volumes = original.mounts.iter().filter(|mount| is_volume(mount));
    let mounts = volumes
        .map(|mount| Mount { path: format!("/run/muster-copy/{}", mount.device.as_str()), ..mount.clone() });
    TaskSpec { mounts: mounts.collect(), ..TaskSpec::new(original.name.clone(), driver) }
}

impl State {
    /// The spec of a copy: one instance of the task with the data, to which no client is routed.
    ///
    /// # Errors
    /// The cause and the remedy, if it cannot run beside the original.
    pub fn spec_of_copy(&self, original: &ServiceSpec, name: &ServiceName) -> Result<ServiceSpec, String> {
        // A repeated request gets the same spec, and so the same port.
        if let Some(copy) = self.services.get(name)
            && self.data_backups.restores.get(name).is_some_and(|restore| restore.is_copy)
        {
            return Ok(ServiceSpec::clone(&copy.spec));
        }

        let has_data = |task: &&TaskSpec| task.is_replicated() || task.mounts.iter().any(is_volume);
        let mut tasks: Vec<TaskSpec> = original.tasks.iter().filter(has_data).cloned().collect();
        let mut ports = BTreeSet::new();
        for task in &mut tasks {
            if task.is_replicated() {
                let port = self.free_port().ok_or("no port is free for the copy; remove another copy")?;
                relocate(task, name, port)?;
                ports.insert(port);
            } else {
                *task = idle_task(task);
            }

            task.health = None;
            task.after = None;
            task.restart = Restart::Always;
            // Its files would replace those of the original.
            task.files = Vec::new();
        }

        let mode = if original.mode.is_promotable() {
            Mode::Promotable(Replication::new(1))
        } else {
            Mode::Exclusive
        };
        Ok(ServiceSpec {
            backup: BackupPolicy { is_disabled: true, ..BackupPolicy::default() },
            placement: PlacementSpec {
                require: original.placement.require.clone(),
                ..PlacementSpec::default()
            },
            enforcement: original.enforcement,
            stop_timeout: original.stop_timeout,
            ports,
            ..ServiceSpec::with_defaults(name.clone(), mode, tasks).with_volumes(original.volumes.clone())
        })
    }

    fn free_port(&self) -> Option<u16> {
        let mut used = BTreeSet::new();
        for spec in self.services.values().map(|service| &service.spec) {
            used.extend(spec.ports.iter().copied());
            used.extend(spec.published_ports());
            if let Some(postgres) = spec.postgres() {
                used.insert(postgres.port);
            }
        }

        PORTS.into_iter().find(|port| !used.contains(port))
    }
}
