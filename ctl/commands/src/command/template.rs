//! The service files that `service init` prints.

/// The names of the templates: one for each driver and each short form of one, one for a job, and one for a web application.
pub fn names() -> Vec<&'static str> {
    [muster_core::spec::Driver::NAMES, &["redis", "valkey", "mariadb", "job", "web"]].concat()
}

/// The template of a driver; `NAME` stands for the service's name.
pub fn template(driver: &str, name: &str) -> Option<String> {
    let text = match driver {
        "exec" => EXEC,
        "ocf" => OCF,
        "unit" => UNIT,
        "container" => CONTAINER,
        "postgres" => POSTGRES,
        "redis" => REDIS,
        "valkey" => {
            return Some(REDIS.replace("redis", "valkey").replace("Redis", "Valkey").replace("NAME", name));
        }
        "mariadb" => MARIADB,
        "vip" => VIP,
        "claim" => CLAIM,
        "job" => JOB,
        "web" => WEB,
        _ => return None,
    };
    Some(text.replace("NAME", name))
}

const EXEC: &str = r#"# A Muster service that runs a process.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
[[service]]
name = "NAME"
mode = "exclusive"              # at most one instance; or: replicated (with count), everywhere
# count = 3                     # replicated only
# priority = 50                 # 0 to 100: higher is placed first when capacity is short
# stop_timeout = "30s"          # time limit for a graceful stop

# Placement constraints. Labels are set in the agent's configuration or with 'musterctl node label'.
# [service.placement]
# require = ["disk == ssd", "zone in (a, b)"]
# prefer = [{ label = "zone == a", weight = 50 }]
# spread = "zone"

# Resources to reserve on the host.
# [service.resources]
# cpu_millis = 500
# memory_mib = 512

# When a task exits: restart it this many times on the same host, then reschedule it.
# [service.restart]
# attempts = 3
# window = "5m"
# backoff = "1s..30s"

[[service.task]]                # started in order, stopped in reverse order
name = "server"
# requires_mount = "/srv/NAME"  # waits until a file system is mounted there
# mounts = [{ device = "/dev/vg0/NAME", path = "/srv/NAME-data", type = "ext4", local = true }]   # each host has its own
[service.task.exec]
command = ["/usr/bin/python3", "-m", "http.server", "8080"]
# user = "www-data"
# directory = "/srv/NAME"
# env = { LANG = "C.UTF-8" }
# stop_signal = "TERM"
# kill_mode = "all"             # signal all processes; or: main, which must stop the others
# reload = "HUP"                # signal for 'service reload'; or a command: ["/path/program", "-s", "reload"]
# clean_up = { command = ["/path/program"], timeout = "10s" }   # removes leftover addresses, mounts, etc.

[service.task.health]
tcp = "127.0.0.1:8080"          # or http = "http://127.0.0.1:8080/", or exec = ["/path/to/check"]
interval = "1s"
timeout = "1s"
failures = 3
# start_timeout = "5m"          # time limit for startup
"#;

const JOB: &str = r#"# A Muster job: a command that runs to completion, never twice at once.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# Run now:  musterctl job run NAME --wait
[[service]]
name = "NAME"
mode = "job"
schedule = "30 2 * * *"         # minute, hour, day, month, weekday; without it, the job runs only on request
# zone = "Europe/Berlin"        # time zone of the schedule; default: UTC
timeout = "1h"                  # time limit for each attempt
# attempts = 3                  # repeats a run that failed or timed out
# overlap = "skip"              # while a run is in progress; or: queue, replace
# missed = "last"               # the ticks that run after an outage; or: skip, all
# on_lost = "give-up"           # if the host dies during a run; or: retry

[[service.task]]
name = "main"
[service.task.exec]
command = ["/bin/sh", "-c", "echo run $MUSTER_RUN"]
# user = "backup"
"#;

const WEB: &str = r#"# A Muster service that runs a web application behind HTTPS.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# Each host needs HAProxy, and Docker or Podman. Point the host name at the hosts, and open ports 80 and 443.
[[service]]
name = "NAME"
mode = "replicated"
count = 2
port = [{ name = "http", port = "auto", container_port = 80, host = "www.example.com" }]

[[service.task]]
# release = ["python", "manage.py", "migrate"]     # runs once for each new version
health.path = "/"
[service.task.container]
image = "docker.io/library/nginx:1.27"
# env.DATABASE_URL = { url = "db/site" }           # the database site of the service db; see 'service init postgres'
# env.SECRET_KEY = { secret = "NAME-key", generate = true }
"#;

const OCF: &str = r#"# A Muster service that runs an OCF resource agent, as Pacemaker would. Validate it on a host that has the agent.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
[[service]]
name = "NAME"
mode = "exclusive"              # at most one instance; or: replicated (with count), everywhere
# stop_timeout = "60s"          # time limit for the agent's stop action

[[service.task]]
name = "server"
[service.task.ocf]
agent = "heartbeat:redis"       # PROVIDER:AGENT
parameters = { config = "/etc/redis/redis.conf" }       # as named in the agent's metadata
# interval = "10s"              # monitor interval; default: the agent's recommendation
"#;

const UNIT: &str = r#"# A Muster service that runs a systemd unit. Validate it on a host that has the unit.
# Validate: musterctl service validate -f FILE
# Mask the unit on every host: systemctl mask --now redis-server.service
# Apply:    musterctl service apply -f FILE
[[service]]
name = "NAME"
mode = "exclusive"              # at most one instance; or: replicated (with count), everywhere
# stop_timeout = "90s"          # includes the unit's own stop timeout

[[service.task]]
name = "server"
[service.task.unit]
name = "redis-server.service"   # the unit name, or the path of the unit file
# [service.task.health]         # default: healthy once the unit is active
# tcp = "127.0.0.1:6379"
"#;

const CONTAINER: &str = r#"# A Muster service that runs a container.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# Each host needs Podman (systemctl enable --now podman.socket) or Docker.
[[service]]
name = "NAME"
mode = "exclusive"              # at most one instance; or: replicated (with count), everywhere

[[service.task]]                # containers of one service reach each other by task name
name = "web"
[service.task.container]
image = "docker.io/library/nginx:1.27"
ports = ["service:8080:80"]     # on the node's service address; "8080:80" opens all addresses
# command = ["nginx", "-g", "daemon off;"]
# entrypoint = ["/docker-entrypoint.sh"]
# env = { TZ = "UTC", DB_PASSWORD = { secret = "db-password" } }
# secrets = { db_password = "db-password" }   # the file /run/secrets/db_password, from 'secret create db-password'
# volumes = ["/srv/NAME:/usr/share/nginx/html:ro"]
# user = "101"
# directory = "/"
# stop_signal = "QUIT"
# memory_max = "512M"
# cpu_max = "150%"              # of one core
# pull = "missing"              # when hosts pull the image; or: always, never
# engine = "auto"               # Podman if available, otherwise Docker

[service.task.health]
tcp = "127.0.0.1:8080"          # or exec = ["/path/to/check"], which runs in the container
"#;

const POSTGRES: &str = r#"# A PostgreSQL database with a primary, and up to two standbys as hosts allow. Install the server package on each host.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# Connect:  give a task the variable DATABASE_URL, with the value { url="NAME/app" }
[[service]]
name = "NAME"
# when_alone = "wait"           # with too few standbys, commits wait; or: go-on

[[service.task]]
name = "server"
[service.task.postgres]
databases.app = {}              # creates the database, its role and its password
# databases.search.extensions = ["pg_trgm"]
# tls = true                    # with certificates that Muster issues and renews
# version = 15                  # default: the newest one that is installed
# parameters = { max_connections = 200 }
# hba = ["auto", "host app app 10.0.1.0/24 scram-sha-256"]    # auto: the declared roles, from the cluster's hosts
# adopt = "db1"                 # start from the existing data on this node; also set data

# A virtual IP that follows the primary.
# [[service.task]]
# name = "address"
# only = "primary"
# [service.task.vip]
# address = "10.0.0.50"
"#;

const REDIS: &str = r#"# Redis with a primary, and up to two standbys as hosts allow. Install the package redis-server on each host.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# Connect:  give a task the variable REDIS_URL, with the value { url="NAME" }
[[service]]
name = "NAME"

[[service.task]]
[service.task.redis]
# options = ["--maxmemory", "1gb"]
# password = { secret = "NAME-password" }     # default: a generated secret of this name
"#;

const MARIADB: &str = r#"# MariaDB with a primary, and up to two standbys as hosts allow. Prepare each host with 'musterctl setup --with mariadb'.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# Connect:  to port 13306 of any node, which leads to the primary
[[service]]
name = "NAME"

[[service.task]]
[service.task.mariadb]
# options = ["--innodb-buffer-pool-size=1G"]
"#;

const VIP: &str = r#"# A Muster service with a virtual IP (VIP) that moves with it.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
[[service]]
name = "NAME"
mode = "exclusive"              # a virtual IP is on one host at a time

[[service.task]]                # started in order: the virtual IP comes up once the server is healthy
name = "server"
[service.task.exec]
command = ["/usr/bin/python3", "-m", "http.server", "8080"]
[service.task.health]
tcp = "127.0.0.1:8080"

[[service.task]]
name = "address"
[service.task.vip]
address = "10.0.0.50"           # an unused IPv4 or IPv6 address in the hosts' network
# interface = "eth0"            # default: the interface with an address in that network
"#;

const CLAIM: &str = r#"# A Muster service with an address that a cloud's API moves with it.
# Validate: musterctl service validate -f FILE
# Apply:    musterctl service apply -f FILE
# The providers are described in docs/how-to/cloud-addresses.md.
[[service]]
name = "NAME"
mode = "exclusive"              # an address points at one host at a time

[[service.task]]
name = "server"
[service.task.exec]
command = ["/usr/bin/python3", "-m", "http.server", "8080"]
[service.task.health]
tcp = "127.0.0.1:8080"

[[service.task]]                # omit this task for aws-eip and nsupdate
name = "address"
[service.task.vip]
address = "203.0.113.10"
announce = false                # the cloud delivers the packets: no ARP or NDP

[[service.task]]                # last, so that a failing API delays no other task
name = "claim"
[service.task.claim]
provider = "hetzner"            # or aws-eip, aws-route, nsupdate, or the path of your own program
env = { FLOATING_IP = "4711", HCLOUD_TOKEN = { secret = "hcloud" } }
# hosts = { n1 = "101", n2 = "102" }   # server IDs; default: the server with the node's name
"#;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_is_a_valid_service_file() {
        for driver in names() {
            let text = template(driver, "orders").unwrap();
            let services = crate::file::parse("template.toml", &text).unwrap();
            assert_eq!(services[0].spec.name.as_str(), "orders");
            let all: String = text.lines().map(|line| format!("{}\n", uncommented(line))).collect();
            let is_counted = all.contains("\ncount = ");
            let mode = if is_counted { "mode = \"replicated\"" } else { "mode = \"exclusive\"" };
            let all = all.replace("mode = \"exclusive\"", mode);
            crate::file::parse("template.toml", &all).unwrap();
        }
    }

    /// The lines that are commented out must be valid too.
    fn uncommented(line: &str) -> &str {
        let rest = line.trim_start_matches("# ");
        if rest.starts_with('[') || rest.contains(" = ") { rest } else { line }
    }
}
