//! Short descriptions of the programs of a spec, for status pages.

use super::shorthand::engine::Engine;
use super::{Driver, ServedBy, ServiceSpec, TaskSpec};

impl TaskSpec {
    /// The image, the command line or the name of the database. Other drivers have no program of the user's.
    #[must_use]
    pub fn program(&self) -> Option<String> {
        if let Some(engine) = self.shorthand.engine {
            return Some(engine.name().to_owned());
        }
        match &self.driver {
            Driver::Container(container) => Some(container.image.clone()),
            Driver::Exec(exec) => Some(exec.command.join(" ")),
            Driver::Unit(unit) => Some(unit.name().to_owned()),
            Driver::Postgres(postgres) => Some(match postgres.programs.version {
                Some(version) => format!("postgres {version}"),
                None => "postgres".to_owned(),
            }),
            Driver::Mount(_) | Driver::Ocf(_) | Driver::Vip(_) | Driver::Claim(_) => None,
        }
    }

    /// The part of the task that usually differs between two releases.
    fn version_name(&self) -> Option<String> {
        if let Some(container) = self.driver.as_container() {
            let without_digest = container.image.split('@').next()?;
            return without_digest.rsplit('/').next().map(str::to_owned);
        }
        if let Some(exec) = self.driver.as_exec() {
            return exec.directory.clone().or_else(|| exec.command.first().cloned());
        }
        self.program()
    }
}

impl ServiceSpec {
    /// The name of its PostgreSQL database, if it declares exactly one.
    #[must_use]
    pub fn only_database(&self) -> Option<String> {
        let databases = &self.postgres()?.databases;
        if databases.len() != 1 {
            return None;
        }
        databases.keys().next().map(ToString::to_string)
    }

    /// The URL, without the login, at which a process on a node reaches the primary of Redis, Valkey or MariaDB.
    #[must_use]
    pub fn local_engine_url(&self) -> Option<String> {
        let scheme = match self.replicated_task()?.shorthand.engine? {
            Engine::Redis | Engine::Valkey => "redis",
            Engine::MariaDb => "mysql",
        };
        let ports = self.named_ports.iter().filter(|port| port.served_by == ServedBy::Primary);
        let port = ports.filter_map(|port| port.publish).min()?;
        Some(format!("{scheme}://127.0.0.1:{port}"))
    }

    /// The name and the tag of the image, or else the working directory or the program. Among several tasks, it prefers one with
    /// a release command, then one with a health check.
    #[must_use]
    pub fn version_name(&self) -> Option<String> {
        let mut tasks: Vec<&TaskSpec> = self.tasks.iter().collect();
        tasks.sort_by_key(|task| (task.release.is_none(), task.health.is_none()));
        tasks.into_iter().find_map(TaskSpec::version_name)
    }
}
