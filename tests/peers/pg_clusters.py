"""Three PostgreSQL servers under Muster or Patroni, with the same data and server parameters."""

import json
import os
import shlex
import shutil
import urllib.request
from pathlib import Path
from typing import Any, Protocol

import pg_database
from lab import NETWORK, Failed, wait
from pg_database import AS_POSTGRES, CLIENT_HBA, PARAMETERS, PASSWORD, PG_BIN
from pg_hosts import APPLICATION, CLEAN_ENVIRONMENT, Hosts

PUBLISHED_PORT = 15432
HAPROXY_PORT = 5000
# The timeouts and checks of the example that comes with Patroni.
HAPROXY_DEFAULTS = """defaults
    mode tcp
    retries 2
    timeout connect 4s
    timeout check 5s
    timeout client 30m
    timeout server 30m
"""
HAPROXY_CHECKS = "inter 3s fall 3 rise 2 on-marked-down shutdown-sessions"
LOWEST_TTL = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}


class Cluster(Protocol):
    """A cluster manager on the hosts of a lab."""

    def create(self, template: Path) -> None:
        """Boots the hosts for the first time. The first host starts with a copy of the template."""

    def boot(self, host: int) -> None:
        """Boots a host after a crash."""

    def primary(self) -> int | None:
        """The primary's host, if the manager reports all instances healthy and ready for a failover."""

    def switchover(self, primary: int) -> None:
        """Requests a switchover to a standby of the manager's choice."""

    def connection_strings(self) -> dict[str, str]:
        """The ways to connect from the application's host, by their names in the report. pgbench uses the first."""


class Muster:
    """`confirmed_by = 1`, a published port and a virtual IP. The application's host is a worker."""

    def __init__(self, lab: Hosts, binaries: Path, profile: str = "lan") -> None:
        self.lab, self.binaries, self.profile = lab, binaries, profile
        # If set, each agent's data directory is a tmpfs of this size, which does not survive a crash.
        self.data_size: str | None = None

    def configure(self, host: int) -> None:
        disk = Path(self.lab.disk(host))
        role = 'role = "worker"\n' if host == APPLICATION else ""
        (disk / "agent.toml").write_text(
            f'[node]\nname = "h{host}"\nlisten = ["{self.lab.address(host)}:7420"]\n{role}'
            f'data_dir = {json.dumps(str(disk / "muster"))}\n[timing]\nprofile = "{self.profile}"\n'
        )

    def form(self, hosts: tuple[int, ...]) -> None:
        """Starts the agents on hosts that are off or on."""
        for host in hosts:
            self.configure(host)
        self.boot(1, "init")
        wait("the first agent", lambda: self.json(1, "status"))
        token = self.control(1, "-q", "token", "create", "--uses", len(hosts) - 1).strip()
        for host in hosts[1:]:
            self.boot(host, f"join {self.lab.address(1)}:7420 --token {shlex.quote(token)}")
        wait("three voters", lambda: "quorum 3/3" in self.control(1, "status"), every_s=0.5)

    def create(self, template: Path) -> None:
        homes = [pg_database.home(self.lab, host) for host in self.lab.hosts]
        pg_database.install(template, homes[0] / "data")
        os.sync()
        self.form((*self.lab.hosts, APPLICATION))
        password, service = Path(self.lab.dir, "password"), Path(self.lab.dir, "service.json")
        password.write_text(os.urandom(16).hex())
        service.write_text(json.dumps(self.service()))
        output = self.control(1, "secret", "create", "replication", "--from-file", password)
        output += self.control(1, "service", "apply", "--detach", "-f", service)
        if not self.json(1, "service", "show", "db"):
            raise Failed(f"the service was not created: {output}")

    def service(self) -> dict[str, Any]:
        postgres = {
            "bin": PG_BIN,
            "data": f"{self.lab.dir}/${{MUSTER_NODE}}/postgres/data",
            "adopt": "h1",
            "password": {"secret": "replication"},
            "hba": [CLIENT_HBA],
            "keep_old_data": 0,
            "parameters": PARAMETERS,
            **pg_database.archive_commands(self.lab),
        }
        service = {
            "name": "db",
            "mode": "promotable",
            "count": 3,
            "confirmed_by": 1,
            "placement": {"require": [f"node != h{APPLICATION}"]},
            "port": [{"name": "sql", "port": 5432, "publish": PUBLISHED_PORT}],
            "task": [
                {"name": "server", "postgres": postgres},
                {"name": "address", "only": "primary", "vip": {"address": f"{NETWORK}50"}},
            ],
        }
        return {"service": [service]}

    def boot(self, host: int, first: str | None = None) -> None:
        muster = f"{CLEAN_ENVIRONMENT} {shlex.quote(str(self.binaries / 'muster'))}"
        config = f"--config {shlex.quote(self.lab.disk(host))}/agent.toml"
        prepare = f"{muster} {first} {config} >/dev/null && " if first else ""
        if first and self.data_size:
            data = self.data_directory(host)
            prepare = f"mkdir {data}; mount -t tmpfs -o size={self.data_size},mode=700 tmpfs {data}; {prepare}"
        script = f"cd /; {self.lab.enter_cgroup(host)}\n{prepare}{muster} agent {config} &"
        (self.lab.shell if host in self.lab.power else self.lab.on)(host, script)

    def data_directory(self, host: int) -> str:
        """The agent's data directory, quoted for a shell."""
        return shlex.quote(f"{self.lab.disk(host)}/muster")

    def control(self, host: int, *arguments: object) -> str:
        program = [*CLEAN_ENVIRONMENT.split(), self.binaries / "musterctl"]
        return self.lab.inside(host, *program, "--endpoint", "unix:/run/muster/api.sock", *arguments)

    def json(self, host: int, *arguments: object) -> dict[str, Any]:
        """The output of a command, or an empty object if it failed."""
        try:
            document: dict[str, Any] = json.loads(self.control(host, "-q", "-o", "json", *arguments))
        except ValueError:
            return {}
        return {} if "error" in document else document

    def primary(self) -> int | None:
        state = self.json(1, "service", "show", "db").get("replication")
        if not state or state["state"] != "serving" or not state["can_fail_over"] or state["confirmed_by"] != 1:
            return None
        if sum(instance["role"] == "standby" and instance["in_sync"] for instance in state["instances"]) != 2:
            return None
        return int(state["primary"][1:]) if "quorum 3/3" in self.control(1, "status") else None

    def switchover(self, primary: int) -> None:
        output = self.control(primary, "--yes", "service", "switchover", "--detach", "db")
        if "error" in output:
            raise Failed(f"the switchover failed: {output.strip()}")

    def connection_strings(self) -> dict[str, str]:
        printed = wait("the service's status", lambda: self.json(1, "service", "show", "db"))["replication"]
        return {
            "port": f"host=127.0.0.1 port={PUBLISHED_PORT}",
            "ports": printed["published_connection_string"],
            "vip": printed["vip_connection_string"],
            "hosts": printed["connection_string"],
        }


class Patroni:
    """Synchronous mode, pg_rewind, no watchdog, etcd on each database host, and HAProxy on the application's host."""

    def __init__(self, lab: Hosts, program: Path, timing: dict[str, int]) -> None:
        self.lab, self.program, self.timing = lab, program, timing

    def create(self, template: Path) -> None:
        pg_database.install(template, pg_database.home(self.lab, 1) / "data")
        os.sync()
        for host in self.lab.hosts:
            home = pg_database.home(self.lab, host)
            (home / "patroni.yml").write_text(json.dumps(self.configuration(host, home / "data")))
            self.boot(host)
        self.lab.on(APPLICATION, "")
        self.load_haproxy(self.haproxy_section())

    def haproxy_section(self) -> str:
        servers = "".join(f"server h{host} {self.lab.address(host)}:5432 check port 8008\n" for host in self.lab.hosts)
        checks = f"option httpchk\nhttp-check expect status 200\ndefault-server {HAPROXY_CHECKS}\n"
        return f"listen postgres\nbind :{HAPROXY_PORT}\n{checks}{servers}"

    def load_haproxy(self, section: str) -> None:
        """Starts or reloads HAProxy."""
        config, pid = (Path(self.lab.disk(APPLICATION), name) for name in ("haproxy.cfg", "haproxy.pid"))
        config.write_text(f"global\n    maxconn 100\n{HAPROXY_DEFAULTS}{section}")
        previous = f"-sf {pid.read_text()}" if pid.exists() else ""
        self.lab.shell(APPLICATION, f"haproxy -D -f {shlex.quote(str(config))} -p {shlex.quote(str(pid))} {previous}")

    def configuration(self, host: int, data: Path) -> dict[str, Any]:
        address, archive = self.lab.address(host), pg_database.archive_commands(self.lab)
        parameters = {**PARAMETERS, "archive_mode": "on", "archive_command": archive["archive_command"]}
        shared = {
            **self.timing,
            "synchronous_mode": True,
            "postgresql": {
                "use_pg_rewind": True,
                "parameters": parameters,
                "recovery_conf": {"restore_command": archive["restore_command"]},
            },
        }
        return {
            "scope": "db",
            "name": f"h{host}",
            "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
            "etcd3": {"hosts": [f"{self.lab.address(other)}:2379" for other in self.lab.hosts]},
            "watchdog": {"mode": "off"},
            # The other hosts must not create a database of their own.
            **({"bootstrap": {"dcs": shared}} if host == 1 else {}),
            "postgresql": {
                "listen": f"{address}:5432",
                "connect_address": f"{address}:5432",
                "bin_dir": PG_BIN,
                "data_dir": str(data),
                "pgpass": str(data.with_name("pgpass")),
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "parameters": {"unix_socket_directories": "/run/postgresql"},
                "basebackup": {"checkpoint": "fast"},
                "pg_hba": ["local all all peer", CLIENT_HBA, f"host replication replicator {NETWORK}0/24 md5"],
            },
        }

    def etcd(self, host: int) -> str:
        """The commands that prepare a host, and start its member of etcd."""
        url, disk = f"http://{self.lab.address(host)}", shlex.quote(self.lab.disk(host))
        members = ",".join(f"h{other}=http://{self.lab.address(other)}:2380" for other in self.lab.hosts)
        return (
            f"install -d -o postgres /run/postgresql\n{CLEAN_ENVIRONMENT} {shlex.quote(shutil.which('etcd') or 'etcd')}"
            f" --name h{host} --data-dir {disk}/etcd"
            f" --initial-cluster {members} --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379"
            f" --listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380 2>>{disk}/etcd.log &\n"
        )

    def daemon(self) -> str:
        return f"{shlex.join(AS_POSTGRES)} {CLEAN_ENVIRONMENT} {shlex.quote(str(self.program))}"

    def boot(self, host: int) -> None:
        # Process IDs repeat in a new PID namespace, so the old PID file could name a running process.
        enter = f"cd {shlex.quote(str(pg_database.home(self.lab, host)))}; rm -f data/postmaster.pid\n"
        self.lab.on(host, f"{enter}{self.etcd(host)}{self.daemon()} patroni.yml &")

    def request(self, host: int, path: str, body: dict[str, str] | None = None) -> bytes:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        data, timeout_s = (json.dumps(body).encode(), 60) if body else (None, 3)
        with opener.open(f"http://{self.lab.address(host)}:8008/{path}", data, timeout_s) as response:
            return bytes(response.read())

    def primary(self) -> int | None:
        try:
            members = json.loads(self.request(1, "cluster"))["members"]
        except (OSError, ValueError, KeyError):
            return None
        roles = {m["role"]: int(m["name"][1:]) for m in members if m.get("state") in ("running", "streaming")}
        return roles["leader"] if set(roles) == {"leader", "sync_standby", "replica"} else None

    def switchover(self, primary: int) -> None:
        try:
            self.request(primary, "switchover", {"leader": f"h{primary}"})
        except OSError as error:
            raise Failed(f"the switchover failed: {error}") from error

    def connection_strings(self) -> dict[str, str]:
        # These are the options that Muster prints with its default profile.
        options = "connect_timeout=2 keepalives_idle=1 keepalives_interval=1 keepalives_count=1 tcp_user_timeout=1500"
        hosts = ",".join(map(self.lab.address, self.lab.hosts))
        return {
            "haproxy": f"host=127.0.0.1 port={HAPROXY_PORT}",
            "hosts": f"host={hosts} port=5432 target_session_attrs=read-write {options}",
        }
