//! Replicated tasks: a Muster process runs the database server as its child.

use std::path::Path;

use muster_core::spec::driver::postgres::DEFAULT_USER;
use muster_core::spec::replication::NODE_PLACEHOLDER;
use muster_core::spec::{PostgresSpec, RoleSpec};
use muster_guard::protocol as guard;
use muster_runners::replica::postgres::socket_dir_of;
use muster_runners::replica::{
    CONFIG_VARIABLE, Config, Database, PASSWORD_VARIABLE, SUPERUSER_PASSWORD_VARIABLE, TLS_AUTHORITY_VARIABLE,
};
use muster_runners::socket_name::Socket;
use nix::sys::signal::Signal;

use super::under_guard::environment;
use super::{Cause, SecretValues, StartOrder};

/// The guard's task for the `postgres` driver; `muster` is this host's program.
pub(super) fn postgres(
    spec: &PostgresSpec,
    order: &StartOrder,
    secrets: &SecretValues,
    muster: &Path,
) -> Result<guard::TaskSpec, Cause> {
    let passwords = [
        (PASSWORD_VARIABLE, Some(&spec.password)),
        (SUPERUSER_PASSWORD_VARIABLE, spec.superuser_password.as_ref()),
        (TLS_AUTHORITY_VARIABLE, spec.tls_authority.as_ref()),
    ];
    let passwords = passwords
        .into_iter()
        .filter_map(|(variable, name)| Some((variable.to_owned(), secrets.get(name?)?.clone())));
    let mut task = guard::TaskSpec {
        user: Some(spec.user.as_deref().unwrap_or(DEFAULT_USER).to_owned()),
        env: environment(order, passwords),
        ..guard::TaskSpec::default()
    };
    // Without these, a client in this task would connect to the host's default server, which may be another service.
    let data = spec.data.replace(NODE_PLACEHOLDER, order.node.as_str());
    let socket_dir = socket_dir_of(Path::new(&data));
    task.env.insert("PGHOST".to_owned(), socket_dir.display().to_string().into());
    task.env.insert("PGPORT".to_owned(), spec.port.to_string().into());

    let mut fixed = PostgresSpec { settings: Default::default(), ..spec.clone() };
    fixed.directories.wal =
        fixed.directories.wal.map(|path| path.replace(NODE_PLACEHOLDER, order.node.as_str()));
    under_runner(task, &spec.data, Database::Postgres(Box::new(fixed)), order, muster)
}

/// Moves the command of an `exec` task under the runner, which keeps its user, limits and environment.
pub(super) fn with_role(
    mut task: guard::TaskSpec,
    role: &RoleSpec,
    order: &StartOrder,
    muster: &Path,
) -> Result<guard::TaskSpec, Cause> {
    if let Some((variable, port)) = order.spec.client_variable() {
        task.env.entry(variable.to_owned()).or_insert_with(|| port.to_string().into());
    }

    let secrets = order.spec.driver.as_exec().into_iter().flat_map(|exec| exec.secrets.keys());
    let database = Database::Role {
        role: Box::new(role.clone()),
        command: std::mem::take(&mut task.argv),
        stop_signal: task.stop_signal.take().unwrap_or(Signal::SIGTERM as i32),
        secret_variables: secrets.cloned().collect(),
    };
    under_runner(task, &role.data, database, order, muster)
}

fn under_runner(
    mut task: guard::TaskSpec,
    data: &str,
    database: Database,
    order: &StartOrder,
    muster: &Path,
) -> Result<guard::TaskSpec, Cause> {
    let config = Config {
        socket: Socket::Replica.for_start(order),
        agent_user: nix::unistd::geteuid().as_raw(),
        data: data.replace(NODE_PLACEHOLDER, order.node.as_str()).into(),
        stop_timeout: order.stop_timeout,
        database,
    };
    let json = serde_json::to_string(&config).map_err(|error| Cause::System {
        step: "encode its settings".to_owned(),
        error: error.to_string(),
    })?;
    task.env.insert(CONFIG_VARIABLE.to_owned(), json.into());
    let argv = vec![muster.display().to_string(), "run-replica".to_owned()];
    // The runner stops the server.
    Ok(guard::TaskSpec { argv, kill_mode: guard::KillMode::Main, ..task })
}
