//! The programs that `setup` installs beside Muster: their packages and units, and the obstacles to installing them.

use std::collections::BTreeSet;

use super::facts::{Facts, Host};
use super::obstacles::numbers;

/// Docker's own package, which replaces the distribution's.
const DOCKER_CE: &str = "docker-ce";
const DOCKER: &str = "docker.io";
const POSTGRESQL: &str = "postgresql";
const WIREGUARD: &str = "wireguard-tools";
const HAPROXY: &str = "haproxy";
const PUBLIC_CAS: &str = "ca-certificates";
/// The requirement of docs/how-to/install.md.
const OLDEST_HAPROXY: &str = "2.6";
/// The values of `--with` other than PostgreSQL's.
const NAMES: [&str; 9] =
    ["docker", "podman", HAPROXY, "pgbouncer", "mariadb", "redis", "valkey", "drbd", "backup"];
/// Match the package of each major version, and those of its extensions, as patterns of `dpkg-query`.
const POSTGRESQL_SERVERS: &str = "postgresql-[0-9][0-9]";
const POSTGRESQL_EXTENSIONS: &str = "postgresql-[0-9][0-9]-*";

/// The treatment of the unit that a program brings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Muster runs the program itself.
    Masked(&'static str),
    /// Muster is the client of this engine.
    Enabled(&'static str),
    /// There is none.
    Absent,
}

/// A program and its Debian packages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub packages: Vec<String>,
    pub unit: Unit,
}

impl Program {
    fn new(packages: &[&str], unit: Unit) -> Self {
        Self { packages: packages.iter().map(|it| (*it).to_owned()).collect(), unit }
    }

    /// Parses a value of `--with`.
    pub fn parse(name: &str) -> Result<Self, String> {
        Ok(match name {
            "docker" => Self::new(&[DOCKER], Unit::Enabled("docker.service")),
            "podman" => Self::new(&["podman"], Unit::Enabled("podman.socket")),
            // The agent needs the public CAs to order certificates.
            HAPROXY => Self::new(&[HAPROXY, PUBLIC_CAS], Unit::Masked("haproxy.service")),
            "pgbouncer" => Self::new(&["pgbouncer"], Unit::Masked("pgbouncer.service")),
            "mariadb" => Self::new(&["mariadb-server"], Unit::Masked("mariadb.service")),
            "redis" => Self::new(&["redis-server"], Unit::Masked("redis-server.service")),
            "valkey" => Self::new(&["valkey-server"], Unit::Masked("valkey-server.service")),
            "backup" => Self::backup(),
            "drbd" => Self::new(&["drbd-utils"], Unit::Masked("drbd.service")),
            // The package of an extension installs its server too.
            _ if name == POSTGRESQL || is_versioned_postgresql(name) => {
                Self::new(&[name], Unit::Masked("postgresql.service"))
            }
            _ => {
                return Err(format!(
                    "--with does not know '{name}'; choose from docker, podman, haproxy, postgresql, \
                     postgresql-VERSION, postgresql-VERSION-EXTENSION, pgbouncer, mariadb, redis, valkey, drbd and backup"
                ));
            }
        })
    }

    pub fn wireguard() -> Self {
        Self::new(&[WIREGUARD], Unit::Absent)
    }

    /// Both programs need the public CAs to verify a store.
    pub fn backup() -> Self {
        Self::new(&["pgbackrest", "restic", PUBLIC_CAS], Unit::Absent)
    }

    pub fn is(&self, package: &str) -> bool {
        self.packages.iter().any(|it| it == package)
    }

    /// The packages that the host lacks.
    pub fn missing(&self, facts: &Facts) -> Vec<String> {
        let has = |package: &str| facts.version("installed", package).is_some();
        let is_there = |package: &str| has(package) || (package == DOCKER && has(DOCKER_CE));
        self.packages.iter().filter(|package| !is_there(package)).cloned().collect()
    }

    /// Whether nothing remains to be done on the host.
    pub fn is_ready(&self, facts: &Facts) -> bool {
        let is_unit_ready = match self.unit {
            Unit::Masked(unit) => facts.has("masked", unit),
            Unit::Enabled(unit) => facts.has("enabled", unit) && facts.has("active", unit),
            Unit::Absent => true,
        };
        is_unit_ready && self.missing(facts).is_empty() && (!self.is(DOCKER) || facts.has("docker", "muster"))
    }

    pub fn is_docker(&self) -> bool {
        self.is(DOCKER)
    }

    /// Whether a member has it. An engine counts only if Muster can use it.
    fn is_on(&self, facts: &Facts) -> bool {
        match self.unit {
            Unit::Enabled(_) => self.is_ready(facts),
            Unit::Masked(_) | Unit::Absent => self.missing(facts).iter().all(|it| it == PUBLIC_CAS),
        }
    }

    /// The cause and the remedy, if the version that the host has or would get is too old.
    pub fn outdated(&self, facts: &Facts) -> Option<String> {
        let version = facts.version("installed", HAPROXY).or_else(|| facts.version("available", HAPROXY))?;
        let without_epoch = version.split_once(':').map_or(version, |(_, rest)| rest);
        (self.is(HAPROXY) && numbers(without_epoch) < numbers(OLDEST_HAPROXY)).then(|| {
            format!(
                "its package haproxy has version {version}, and routes need {OLDEST_HAPROXY}; upgrade the system, or install a \
                 newer HAProxy from another apt source"
            )
        })
    }

    /// The warning for a Docker whose `daemon.json` exists, and is thus not changed.
    pub fn restart_warning(&self, facts: &Facts) -> Option<String> {
        (self.is(DOCKER) && facts.has("docker", "muster") && !facts.has("docker", "live-restore")).then(|| {
            "a restart of Docker stops its containers; add '\"live-restore\": true' to /etc/docker/daemon.json, and run \
             'systemctl reload docker'"
                .to_owned()
        })
    }

    /// The package with the version that the host has or would get, for messages.
    pub fn describe(&self, facts: &Facts) -> String {
        match postgresql_major(facts) {
            Some(major) if self.is(POSTGRESQL) => format!("{POSTGRESQL} (version {major})"),
            _ if self.is("restic") => "pgbackrest and restic".to_owned(),
            _ => self.packages.first().cloned().unwrap_or_default(),
        }
    }

    /// The obstacles on one host. A server that is running may be in use, so `setup` never stops one.
    pub fn obstacles(&self, host: &Host) -> Vec<String> {
        let facts = &host.facts;
        let mut found = Vec::new();
        for package in self.missing(facts).iter().filter(|it| facts.version("available", it).is_none()) {
            found.push(format!(
                "apt finds no package {package}; check the name, and run 'apt-get update' there"
            ));
        }
        if let Unit::Masked(unit) = self.unit {
            let instances = unit.replace(".service", "@");
            // postgresql.service only groups its instances, and is active without any.
            let is_server =
                |it: &&str| it.starts_with(&instances) || (*it == unit && !it.starts_with(POSTGRESQL));
            for running in facts.all("active").filter(is_server) {
                found.push(format!(
                    "{running} is running; if nothing uses it, run 'systemctl disable --now {running}' there"
                ));
            }
        }
        if self.is(HAPROXY)
            && !host.is_member()
            && (facts.has("port", "tcp 80") || facts.has("port", "tcp 443"))
        {
            found.push("port 80 or 443 is in use; stop the program that 'ss -ltnp' shows there".to_owned());
        }
        if self.is(DOCKER) && facts.has("docker", "other") {
            found.push(
                "/etc/docker/daemon.json lacks Muster's runtime; add it as docs/reference/drivers/container.md describes"
                    .to_owned(),
            );
        }
        if self.is("drbd-utils") && !facts.has("module", "drbd") {
            found.push("its kernel has no module drbd; install the distribution's generic kernel".to_owned());
        }
        if self.is(WIREGUARD) && !facts.has("module", "wireguard") && !facts.has("program", "wireguard-go") {
            found.push(
                "its kernel has no module wireguard; install another kernel, or wireguard-go".to_owned(),
            );
        }
        found
    }
}

/// Whether this is a package such as `postgresql-17` or `postgresql-17-pgvector`.
fn is_versioned_postgresql(name: &str) -> bool {
    let Some(rest) = name.strip_prefix("postgresql-") else { return false };
    let version = rest.split_once('-').map_or(rest, |(version, _)| version);
    // To apt, a final minus sign would mean a removal.
    let is_package = rest.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c))
        && rest.ends_with(|c: char| c.is_ascii_alphanumeric());
    version.parse::<u8>().is_ok() && is_package
}

fn known() -> impl Iterator<Item = Program> {
    NAMES.into_iter().filter_map(|name| Program::parse(name).ok())
}

/// The packages whose versions a survey reports.
pub fn surveyed(requested: &[Program]) -> BTreeSet<String> {
    let programs = known().chain([Program::wireguard()]).chain(requested.iter().cloned());
    programs
        .flat_map(|it| it.packages)
        .chain([DOCKER_CE, POSTGRESQL_SERVERS, POSTGRESQL_EXTENSIONS].map(str::to_owned))
        .collect()
}

/// The units of all programs.
pub fn units() -> impl Iterator<Item = &'static str> {
    known().chain(Program::parse(POSTGRESQL)).filter_map(|program| match program.unit {
        Unit::Masked(unit) | Unit::Enabled(unit) => Some(unit),
        Unit::Absent => None,
    })
}

/// The programs that a member has and a further host lacks, other than the requested ones.
pub fn inherited(requested: &[Program], hosts: &[Host], host: &Host) -> Vec<Program> {
    if host.is_member() || host.is_leaving {
        return Vec::new();
    }

    let members = || hosts.iter().filter(|it| it.is_member() && !it.is_leaving).map(|it| &it.facts);
    let requests_postgresql = requested.iter().any(|program| program.is(POSTGRESQL));
    // The major version must be the members', whichever the host's release prefers.
    let default = if requests_postgresql { postgresql_major(&host.facts) } else { None };
    let installed = members().flat_map(|facts| facts.pairs("installed")).map(|(name, _)| name);
    let servers: BTreeSet<&str> = installed
        .filter(|name| name.strip_prefix("postgresql-").is_some_and(|it| Some(it) != default))
        .collect();

    known()
        .chain(servers.into_iter().filter_map(|name| Program::parse(name).ok()))
        .filter(|it| {
            !requested.contains(it) && !it.is_on(&host.facts) && members().any(|facts| it.is_on(facts))
        })
        .collect()
}

fn postgresql_major(facts: &Facts) -> Option<&str> {
    let version =
        facts.version("installed", POSTGRESQL).or_else(|| facts.version("available", POSTGRESQL))?;
    version.split(|c: char| !c.is_ascii_digit()).next()
}

/// Standbys need the major version of their primary.
pub fn version_obstacle(programs: &[Program], hosts: &[Host]) -> Option<String> {
    let staying = hosts.iter().filter(|host| !host.is_leaving);
    let majors: BTreeSet<&str> = staying.filter_map(|host| postgresql_major(&host.facts)).collect();
    (majors.len() > 1 && programs.iter().any(|program| program.is(POSTGRESQL))).then(|| {
        format!(
            "the hosts would get the PostgreSQL versions {}; use one release on all, or --with postgresql-VERSION",
            Vec::from_iter(majors).join(" and ")
        )
    })
}
