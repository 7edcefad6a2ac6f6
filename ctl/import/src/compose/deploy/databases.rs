//! Replaces a container with `managed: true` by a replicated database with the same user, database and password.

use std::collections::BTreeMap;
use std::path::Path;

use muster_core::data::{CONTAINER_LABEL, SOURCE_LABEL};
use muster_core::id::{SecretName, ServiceName, TaskName};
use muster_core::spec::driver::postgres::{DERIVED, DatabaseEntry, Parameter};
use muster_core::spec::file::{EngineEntry, PortEntry, PostgresEntry, SecretEntry, ServiceEntry, TaskEntry};
use muster_core::spec::local_data::HostVolume;
use muster_core::spec::port::HostPort;
use muster_core::spec::shorthand::engine::AccountEntry;
use muster_core::state::image::repository_and_tag;

use super::super::super::{service_name, shell_quoted};
use super::super::files;
use super::super::known::{self, Existing, WantedDatabase};
use super::super::member::Member;
use super::super::replicate::Origin;
use super::builds::Build;
use super::secrets::Secrets;

const SUPERUSER: &str = "postgres";
/// The name of a database's port.
pub const PORT_NAME: &str = "db";
/// Options of Redis that the role commands set themselves.
const OWN_REDIS_OPTIONS: [&str; 5] = ["--appendonly", "--appendfsync", "--bind", "--dir", "--protected-mode"];

/// The directories in which the images keep their data.
const DATA_PATHS: [&str; 3] = ["/var/lib/postgresql", "/var/lib/mysql", "/data"];

/// A managed database.
pub struct Database {
    /// The container that it replaces.
    pub member: Member,
    service: ServiceName,
    /// The value of [`SOURCE_LABEL`].
    source: Option<String>,
    task: TaskEntry,
    /// The port at which the other containers expect it.
    pub port: u16,
    /// The generated password of a Redis server whose clients know none.
    pub hidden_password: Option<SecretEntry>,
    /// The commands that copy the container's data.
    copy: String,
}

/// Converts the managed containers. Each keeps the service that the cluster has for its volume or its name.
pub fn read_all(
    members: Vec<Member>,
    origin: &Origin<'_>,
    existing: &Existing,
    builds: &[Build],
    secrets: &mut Secrets,
    warnings: &mut Vec<String>,
) -> Result<Vec<Database>, String> {
    let mut wanted = Vec::new();
    for member in &members {
        wanted.push(WantedDatabase {
            container: member.task_name(),
            source: data_volume(member).map(|source| known::source_label(&origin.identity(source))),
            base: service_name(&format!("{}-{}", origin.project, member.name))?,
        });
    }

    let services = known::database_names(&wanted, origin.project, existing)?;
    let mut databases = Vec::new();
    for ((member, service), wanted) in members.into_iter().zip(services).zip(wanted) {
        databases.push(Database::read(member, service, wanted.source, builds, secrets, warnings)?);
    }
    Ok(databases)
}

/// The volume or the directory in which a container keeps its data.
fn data_volume(member: &Member) -> Option<&str> {
    let entries = member.container().volumes.iter();
    let writable =
        entries.filter_map(|entry| Some((HostVolume::parse(entry, |_| false)?, entry.split(':').nth(1)?)));
    let has_data = |target: &str| {
        DATA_PATHS.iter().any(|path| Path::new(target).starts_with(path))
            || member.variable("PGDATA").is_some_and(|data| Path::new(data).starts_with(target))
    };
    writable
        .filter(|(volume, target)| volume.is_writable && has_data(target))
        .min_by_key(|(_, target)| *target)
        .map(|it| it.0.source)
}

impl Database {
    fn read(
        member: Member,
        service: ServiceName,
        source: Option<String>,
        builds: &[Build],
        secrets: &mut Secrets,
        warnings: &mut Vec<String>,
    ) -> Result<Self, String> {
        let name = member.name.clone();
        let is_built = builds.iter().any(|build| build.is_image_of(&member));
        let mut database = Self {
            service,
            source,
            member,
            task: TaskEntry { name: TaskName::new("server").ok(), ..TaskEntry::default() },
            port: 0,
            hidden_password: None,
            copy: String::new(),
        };
        let refused = |why| format!("services.{name} cannot be managed: {why}");
        database.check_container(is_built).map_err(refused)?;
        database.convert(secrets).map_err(refused)?;

        if !database.member.container().ports.is_empty() {
            warnings.push(format!(
                "{name}: ports is ignored; 'musterctl service show {}' has its address",
                database.service
            ));
        }
        if database.member.variable("POSTGRES_INITDB_ARGS").is_some() {
            warnings.push(format!(
                "{name}: POSTGRES_INITDB_ARGS is ignored; the database has UTF8 and the locale C.UTF-8"
            ));
        }
        Ok(database)
    }

    fn check_container(&self, is_built: bool) -> Result<(), String> {
        if is_built || !self.member.container().entrypoint.0.is_empty() {
            return Err(
                "it runs from the hosts' packages, so it can have no build and no entrypoint".to_owned()
            );
        }
        let binds = files::binds(&self.member);
        let mounted =
            binds.iter().filter(|bind| !bind.is_data()).map(|bind| bind.target.display().to_string());
        match mounted.chain(self.member.task.files.iter().filter_map(|file| file.path.clone())).next() {
            Some(path) if path.starts_with("/docker-entrypoint-initdb.d") => Err(format!(
                "the scripts in {path} cannot be run; list extensions in x-muster.extensions, and move the rest to the \
                 application's x-muster.release"
            )),
            Some(path) => Err(format!("it would not read {path}; pass those settings as options in command")),
            None => Ok(()),
        }
    }

    fn convert(&mut self, secrets: &mut Secrets) -> Result<(), String> {
        let image = self.member.container().image.clone().unwrap_or_default();
        let (repository, tag) = repository_and_tag(image.split('@').next().unwrap_or_default());
        let repository = repository.trim_start_matches("docker.io/").trim_start_matches("library/");
        match repository {
            "postgres" => self.postgres(tag, None, secrets),
            "pgvector/pgvector" => {
                self.postgres(tag.split_once("pg").map_or("", |(_, it)| it), Some("vector"), secrets)
            }
            "postgis/postgis" => self.postgres(tag, Some("postgis"), secrets),
            _ if !self.member.extension.extensions.is_empty() => {
                Err("only PostgreSQL has extensions".to_owned())
            }
            "redis" => self.redis(secrets).map(|entry| self.task.redis = Some(entry)),
            "valkey/valkey" => self.redis(secrets).map(|entry| self.task.valkey = Some(entry)),
            "mariadb" => self.mariadb(secrets),
            _ => Err(format!(
                "the image {image} may differ from the hosts' packages; use postgres, pgvector/pgvector, postgis/postgis, \
                 redis, valkey/valkey or mariadb"
            )),
        }
    }

    /// The options of the container's command, which may begin with one of these programs.
    fn options(&self, programs: &[&str]) -> Result<Vec<String>, String> {
        let words = self.member.container().command.0.as_slice();
        let options = words
            .split_first()
            .filter(|(first, _)| programs.contains(&first.as_str()))
            .map_or(words, |(_, rest)| rest);
        match options.first().filter(|first| !first.starts_with('-')) {
            Some(_) => Err(format!("its command may consist only of {} and options", programs.join(" or "))),
            None => Ok(options.to_vec()),
        }
    }

    fn postgres(&mut self, tag: &str, extension: Option<&str>, secrets: &mut Secrets) -> Result<(), String> {
        let user =
            secrets.variable(&self.member, &["POSTGRES_USER"])?.unwrap_or_else(|| SUPERUSER.to_owned());
        let name = secrets.variable(&self.member, &["POSTGRES_DB"])?.unwrap_or_else(|| user.clone());
        let password =
            secrets.variable(&self.member, &["POSTGRES_PASSWORD"])?.ok_or("set POSTGRES_PASSWORD")?;
        let password = secrets.add_for(&self.member.task_name(), "password", password)?;
        let mut parameters = postgres_parameters(&self.options(&["postgres"])?)?;
        let port = parameters
            .remove("port")
            .map(|port| port.0)
            .or(self.member.variable("PGPORT").map(str::to_owned));
        self.port = port.and_then(|port| port.parse().ok()).unwrap_or(5432);
        parameters.remove("listen_addresses");

        let digits: String = tag.chars().take_while(char::is_ascii_digit).collect();
        let mut entry =
            PostgresEntry { version: digits.parse().ok(), parameters, ..PostgresEntry::default() };
        if user == SUPERUSER {
            entry.superuser_password = Some(password.clone());
            entry.hba = vec![DERIVED.to_owned(), format!("host all {SUPERUSER} all scram-sha-256")];
        }
        let extensions = self.member.extension.extensions.iter().cloned().chain(extension.map(str::to_owned));
        let declared = DatabaseEntry {
            owner: (user != name).then(|| user.clone()),
            password: Some(password),
            extensions: extensions.collect(),
            ..DatabaseEntry::default()
        };
        if name != SUPERUSER {
            entry.databases.insert(name.clone(), declared);
        } else if user != SUPERUSER || !declared.extensions.is_empty() {
            return Err(
                "the database postgres belongs to the server; set POSTGRES_DB to another name".to_owned()
            );
        }
        self.task.postgres = Some(entry);

        let login = format!("--username={} --dbname={}", shell_quoted(&user), shell_quoted(&name));
        self.copy = format!(
            "docker compose exec -T {} pg_dump --format=custom {login} |\n    musterctl service exec {} -- pg_restore --clean \
             --if-exists --no-owner --no-privileges --no-comments --role={} --dbname={}",
            shell_quoted(&self.member.name),
            self.service,
            shell_quoted(&user),
            shell_quoted(&name)
        );
        if user != SUPERUSER {
            self.copy += &format!(
                "\n{user} is no superuser, so list the extensions that it needs in x-muster.extensions"
            );
        }
        Ok(())
    }

    fn redis(&mut self, secrets: &mut Secrets) -> Result<EngineEntry, String> {
        let words = self.options(&["redis-server", "valkey-server"])?;
        let name =
            SecretName::new(&format!("{}-password", self.service)).map_err(|error| error.to_string())?;
        let mut entry = EngineEntry::default();
        self.port = 6379;
        for option in words.chunk_by(|_, next| !next.starts_with("--")) {
            match option {
                [key, value] if key == "--requirepass" && !value.is_empty() => {
                    entry.password = Some(secrets.add_first(name.clone(), value.clone()));
                }
                [key, value] if key == "--port" => {
                    self.port = value.parse().map_err(|_| "--port is not a port")?
                }
                [key, ..] if key == "--requirepass" || OWN_REDIS_OPTIONS.contains(&key.as_str()) => {}
                _ => entry.options.extend_from_slice(option),
            }
        }
        self.hidden_password = entry.password.is_none().then_some(SecretEntry { secret: Some(name) });
        self.copy = "see docs/reference/compose.md#move-existing-data".to_owned();
        Ok(entry)
    }

    fn mariadb(&mut self, secrets: &mut Secrets) -> Result<(), String> {
        let variable = |key: &str| {
            let value =
                secrets.variable(&self.member, &[&format!("MARIADB_{key}"), &format!("MYSQL_{key}")])?;
            value.ok_or(format!(
                "it admits no remote root, so set MARIADB_{key}, and let the application use that account"
            ))
        };
        let name = variable("DATABASE")?;
        let user = variable("USER")?;
        let password = variable("PASSWORD")?;
        let password = secrets.add_for(&self.member.task_name(), "password", password)?;

        let mut options = self.options(&["mariadbd", "mysqld"])?;
        let port = options.iter().find_map(|option| option.strip_prefix("--port=")?.parse().ok());
        self.port = port.unwrap_or(3306);
        options.retain(|option| !option.starts_with("--port=") && !option.starts_with("--bind-address"));

        self.copy = format!(
            "docker compose exec -T {} mariadb-dump --single-transaction --routines --user={} --password {name} |\n    \
             musterctl service exec {service} -- mariadb --socket=/var/lib/mariadb/{service}/muster.sock {name}",
            shell_quoted(&self.member.name),
            shell_quoted(&user),
            name = shell_quoted(&name),
            service = self.service
        );
        let database = Some(AccountEntry { name: Some(name), user: Some(user), password: Some(password) });
        self.task.mariadb = Some(EngineEntry { database, options, ..EngineEntry::default() });
        Ok(())
    }

    pub fn service(&self) -> &ServiceName {
        &self.service
    }

    /// How to copy the container's data.
    pub fn data_move(&self) -> String {
        format!(
            "the database {} starts empty; to copy the data of a running Compose project after the apply:\n  {}",
            self.service, self.copy
        )
    }

    /// The service, whose server listens on `port` and is published at `publish`.
    pub fn into_entry(mut self, port: u16, publish: u16) -> ServiceEntry {
        self.task.postgres.iter_mut().for_each(|postgres| postgres.port = Some(port));
        let mut labels = BTreeMap::from([(CONTAINER_LABEL.to_owned(), self.member.task_name())]);
        labels.extend(self.source.map(|source| (SOURCE_LABEL.to_owned(), source)));
        ServiceEntry {
            name: Some(self.service),
            labels,
            port: vec![PortEntry {
                name: Some(PORT_NAME.to_owned()),
                port: Some(HostPort::Fixed(port)),
                publish: Some(publish),
                ..PortEntry::default()
            }],
            task: vec![self.task],
            ..ServiceEntry::default()
        }
    }
}

/// Reads `-c NAME=VALUE`, `-cNAME=VALUE` and `--NAME=VALUE`.
fn postgres_parameters(options: &[String]) -> Result<BTreeMap<String, Parameter>, String> {
    let mut parameters = BTreeMap::new();
    for word in options.iter().filter(|word| *word != "-c") {
        let setting = word.strip_prefix("--").or_else(|| word.strip_prefix("-c")).unwrap_or(word);
        let (name, value) =
            setting.trim().split_once('=').ok_or(format!("write its option {word} as -c NAME=VALUE"))?;
        parameters.insert(name.replace('-', "_"), Parameter(value.to_owned()));
    }
    Ok(parameters)
}
