"""Deploys the site and its releases, and returns it to the same starting position before each event."""

import json
import re
import secrets
import shutil
import subprocess
import tomllib
from typing import Any

from hosts import VIRTUAL_IP
from postgres_disks import BIN
from routes import Authority
from support import REPOSITORY, wait_for
from website.servers import Server, Servers
from website.software import SOURCE, VENV

HOST = "site.test"
APPLICATION = ("web", "worker")
DATABASES = ("db", "redis")
# Seconds for a deployment or a recovery. Wagtail's first migration is the longest step.
LIMIT = 170
_GUIDE = "docs/how-to/deploy-an-application.md"
# The secrets of the database's two login roles.
_PASSWORDS = {"site": "db-site-password", "site_alt": "db-site-alt-password"}
# The names in deploy/examples/pgbouncer.toml, and their replacements.
_POOL_NAMES = {"orders-app": _PASSWORDS["site"], "orders-gate": "gate-key", "orders-pool": "pool", "orders": "site"}
_PGBACKREST = "pgbackrest --config=/srv/pgbackrest.conf --stanza=db"


def _files(page: str) -> list[str]:
    return re.findall(r"```toml\n(.*?)```", page, re.DOTALL)


def _by_name(*files: str) -> dict[str, Any]:
    return {each["name"]: each for file in files for each in tomllib.loads(file)["service"]}


def _written_services() -> dict[str, Any]:
    """Returns the databases of the guide's file, and the services of its section for processes."""
    # No release of this site changes a package, so one virtual environment suffices.
    page = (REPOSITORY / _GUIDE).read_text().replace("/srv/releases/1/venv/", "/srv/venv/")
    services = _by_name(*_files(page))
    services["db"]["task"][0]["name"] = "server"
    for name in APPLICATION:
        services[name]["task"][0]["exec"]["env_file"] = "/srv/site.env"
    return services


def _guide_services() -> dict[str, Any]:
    """Returns the services of the guide, with a certificate, an archive and an address.

    Set no timeout or threshold here: the benchmark measures the defaults.
    """
    services = _written_services()
    services["web"]["port"][0] |= {"host": HOST, "certificate": {"secret": "certificate"}}
    services["db"]["task"][0]["postgres"] |= {
        "archive_command": f"{_PGBACKREST} archive-push %p",
        "restore_command": f"{_PGBACKREST} archive-get %f %p",
    }
    return services | {"address": {"name": "address", "task": [{"name": "vip", "vip": {"address": VIRTUAL_IP}}]}}


class Deployment:
    """The services of the guide on a running cluster. With `pooled`, they reach PostgreSQL through PgBouncer."""

    def __init__(self, servers: Servers, pooled: bool) -> None:
        self.servers = servers
        self.authority = Authority()
        self._services: dict[str, Any] = {}
        self._pooled = pooled
        self._variables = ["DJANGO_SETTINGS_MODULE=blog.settings", f"SECRET_KEY={secrets.token_hex()}"]
        self._variables.append(f"PGPORT={6432 if pooled else 15432}")
        self._password = secrets.token_hex()
        self._role = "site"
        # The source of the newest release.
        self.release = servers.dir / "releases/1/blog"

    def _add_pooler(self) -> None:
        example = (REPOSITORY / "deploy/examples/pgbouncer.toml").read_text()
        for old, new in _POOL_NAMES.items():
            example = example.replace(old, new)
        database, self._services["pool"] = tomllib.loads(example)["service"]
        self._services["db"]["task"].append(database["task"][-1])
        url = {"secret": _PASSWORDS["site"], "format": "postgresql://site:{}@127.0.0.1:6432/site"}
        for name in APPLICATION:
            self._services[name]["task"][0]["exec"]["env"]["DATABASE_URL"] = url

    def install(self) -> None:
        """Starts all services."""
        self._services = _guide_services()
        if self._pooled:
            self._add_pooler()
        values = {"gate-key": secrets.token_hex()}
        # The script that creates the content needs this password.
        values |= {_PASSWORDS["site"]: self._password, "certificate": self.authority.issue(HOST)}
        for name, value in values.items():
            self.servers.ctl("secret", "create", name, input=value)
        (self.servers.dir / "site.env").write_text("".join(f"{line}\n" for line in self._variables))
        shutil.copytree(SOURCE / "blog", self.release)
        self.apply(*(name for name in self._services if name not in APPLICATION), wait=False)
        self.make_migrations()
        pgbackrest = _PGBACKREST.split()
        wait_for(lambda: [self.primary("db").as_postgres(*pgbackrest, "stanza-create")], "the archive", LIMIT)
        wait_for(lambda: self.sql("SELECT 1"), "the site's database", LIMIT)
        self.deploy()
        self._python("blog.content")
        self.primary("db").as_postgres(*pgbackrest, "--start-fast", "--compress-type=lz4", "backup")

    def operate(self, *arguments: str, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command of the operator."""
        return self.servers.run("--yes", "--timeout", f"{LIMIT}s", *arguments, input=input, check=check)

    def apply(self, *names: str, wait: bool = True, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Applies these services, with the newest release."""
        file = json.dumps({"service": [self._services[name] for name in names]})
        file = file.replace("/srv/releases/1", f"/srv/releases/{self.release.parent.name}")
        return self.operate("service", "apply", "-f", "-", *([] if wait else ["--detach"]), input=file, check=check)

    def copy_release(self) -> None:
        """Makes a copy of the newest release the newest one."""
        releases = self.release.parents[1]
        self.release = shutil.copytree(self.release, releases / f"{len(list(releases.iterdir())) + 1}/blog")

    def make_migrations(self) -> None:
        """Has Django write the migrations of the newest release."""
        self._python("django", "makemigrations", "blog", variables=("PGPORT=1",))

    def deploy(self) -> None:
        """Applies the newest release."""
        self.apply(*APPLICATION)

    def rotate_password(self) -> bool:
        """Rotates the database's password as the manual says. Returns whether the last command succeeded."""
        old, self._role = self._role, next(role for role in _PASSWORDS if role != self._role)
        for name in APPLICATION:
            self._services[name]["task"][0]["exec"]["env"]["DATABASE_URL"] = {"url": f"db/{self._role}"}
        self.apply(*APPLICATION)
        return self.operate("secret", "set", _PASSWORDS[old], input=secrets.token_hex(), check=False).returncode == 0

    def _python(self, *arguments: str, variables: tuple[str, ...] = ()) -> None:
        environment = [*self._variables, "PGUSER=site", f"PGPASSWORD={self._password}", *variables]
        server = self.servers.nodes[0]
        command = ["env", "-C", str(self.release.parent), *environment, str(VENV / "bin/python"), "-m", *arguments]
        server.run("nsenter", f"--target={server.guard_pid()}", "--mount", *command)

    def sql(self, statement: str, database: str = "site") -> list[str]:
        """Returns the rows of a statement on the primary."""
        options = ["-XAtq", "--host=/var/lib/postgresql/db.muster", "--command", statement, database]
        return self.primary("db").as_postgres(BIN / "psql", *options).splitlines()

    def service(self, name: str) -> Any:
        """Returns the status of a service."""
        return {each["name"]: each for each in self.servers.ctl("status")["services"]}[name]

    def primary(self, name: str) -> Server:
        """Returns the host of a database's primary."""
        return self.servers.node(self.service(name)["replication"]["primary"])

    def wait_recovered(self, limit: float = LIMIT) -> None:
        """Waits until all hosts are up, all instances run, and both databases can fail over."""

        def is_recovered() -> bool:
            status = self.servers.ctl("status")
            for node in status["nodes"]:
                assert (node["state"], node["agent"]) == ("alive", "up"), node
            for service in status["services"]:
                if service["name"] in DATABASES:
                    copies = service["replication"]["instances"]
                    ready = [each for each in copies if each["state"] in ("primary", "streaming") and each["in_sync"]]
                    assert len(ready) == 3 and service["replication"]["can_fail_over"], service["replication"]
                elif service["mode"] != "job":
                    assert service["state"] == "running", service
                    assert all(each["state"] == "running" for each in service["instances"]), service
            return True

        wait_for(is_recovered, "the cluster to recover", limit, interval=0.5)

    def arrange(self) -> tuple[Server, Server, Server]:
        """Puts both primaries, a web instance and the address on one host.

        Returns that host, the host of the other web instance, and the third host.
        """
        # Earlier failures would lengthen the back-off of the next restarts, and exclude hosts.
        used = [name for name in APPLICATION if self._has_failed(name)]
        if used:
            self.operate("service", "remove", *used)
            self.apply(*used)
        self.wait_recovered()
        web, primary = self.servers.running_on("web"), self.primary("db")
        target, sibling, spare = sorted(self.servers.nodes, key=lambda each: (each not in web, each is not primary))
        for name in DATABASES:
            if self.primary(name) is not target:
                self.operate("switchover", name, "--to", target.name)
        self.move_address(target)
        self.wait_recovered()
        return target, sibling, spare

    def _has_failed(self, name: str) -> bool:
        """Tells whether an instance has failed since the service was created."""
        for event in reversed(self.servers.ctl_lines("events", "--service", name, "--limit", "1000")):
            if event["kind"] == "ServiceRemoved":
                break
            if event["kind"] == "InstanceFailed" or (event.get("fields") or {}).get("restarts", "0") != "0":
                return True
        return False

    def move_address(self, server: Server) -> None:
        """Has the visitors arrive at this host."""
        if self.servers.running_on("address") != [server]:
            self.operate("move", "address", "--to", server.name)
