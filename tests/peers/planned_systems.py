"""Muster and Patroni behind the PgBouncer of deploy/examples/pgbouncer.toml, and their planned operations."""

import os
import shlex
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import tomllib

import pg_database
from lab import HERE, Failed, wait
from pg_clusters import HAPROXY_PORT, PUBLISHED_PORT, Muster, Patroni
from pg_database import AS_POSTGRES, PASSWORD
from pg_hosts import APPLICATION, Hosts, descendants

DEPLOY = Path(HERE, "..", "..", "deploy").resolve()
POOLER = "host=127.0.0.1 port=6432"


def example() -> list[dict[str, Any]]:
    """The database and the pooler of the example, with the benchmark's user."""
    text = (DEPLOY / "examples/pgbouncer.toml").read_text().replace('\n"orders" ', '\n"postgres" ')
    return list(tomllib.loads(text)["service"])


def terminate(lab: Hosts, host: int, word: str) -> None:
    """Sends SIGTERM to the processes of a host that have this argument, and waits until they have exited."""

    def matching() -> list[int]:
        found = []
        for pid in descendants(lab.power[host].pid):
            with suppress(OSError):
                found += [pid] if word in Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0") else []
        return found

    # A listing can miss a process whose parent is exiting.
    for pid in wait(f"the process of {word}", matching, every_s=0.05):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    wait(f"{word} to exit", lambda: not matching(), every_s=0.05)


class PooledMuster(Muster):
    """Every node runs a pooler. The clients use that of the application's host."""

    direct = f"host=127.0.0.1 port={PUBLISHED_PORT}"
    previous = 1

    def service(self) -> dict[str, Any]:
        (database, pooler), own = example(), super().service()["service"][0]
        for key in pg_database.archive_commands(self.lab):
            del own["task"][0]["postgres"][key]
        own["task"][1:] = database["task"][1:]
        own["update"] = {"min_healthy": "0s"}
        return {"service": [own, pooler]}

    def form(self, hosts: tuple[int, ...]) -> None:
        super().form(hosts)
        password = Path(self.lab.dir, "client-password")
        password.write_text(PASSWORD)
        for name in ("orders-app", "orders-gate"):
            self.control(1, "secret", "create", name, "--from-file", password)

    def shell(self, host: int, command: str) -> None:
        variables = f"PATH={shlex.quote(str(self.binaries))}:$PATH MUSTER_NODE__DATA_DIR={self.data_directory(host)}"
        self.lab.shell(host, f"export {variables}; {command}", 150)

    def switchover(self, primary: int) -> None:
        self.previous = primary
        self.shell(primary, "musterctl --yes service switchover db")

    def failback(self, primary: int) -> None:
        """Returns to the host that the last switchover left. `failback = "auto"` would wait for five minutes."""
        target = self.previous if self.previous != primary else primary % 3 + 1
        self.previous = primary
        self.shell(primary, f"musterctl --yes service switchover db --to h{target}")

    def drain(self, primary: int) -> None:
        self.shell(primary, f"musterctl --yes drain h{primary}; musterctl undrain h{primary}")

    def restart(self, primary: int) -> None:
        self.shell(primary, "musterctl --yes service restart db")

    def reboot(self, primary: int) -> None:
        """The steps of the systemd units."""
        handoff = f"sh {shlex.quote(str(DEPLOY / 'systemd/handoff'))}"
        self.shell(primary, f"{handoff} leave")
        terminate(self.lab, primary, "agent")
        terminate(self.lab, primary, "guard")
        self.lab.crash(primary)
        self.lab.cable(primary)
        self.boot(primary)
        wait("the agent", lambda: self.json(primary, "status"))
        self.shell(primary, f"{handoff} return")


class PooledPatroni(Patroni):
    """PgBouncer connects through HAProxy. Nothing tells it of a change."""

    direct = f"host=127.0.0.1 port={HAPROXY_PORT}"

    def configuration(self, host: int, data: Path) -> dict[str, Any]:
        configuration = super().configuration(host, data)
        if host == 1:
            shared = configuration["bootstrap"]["dcs"]["postgresql"]
            shared["parameters"]["archive_mode"] = "off"
            del shared["recovery_conf"]
        return configuration

    def create(self, template: Path) -> None:
        super().create(template)
        home = pg_database.home(self.lab, APPLICATION)
        text = example()[1]["task"][0]["files"][0]["content"].replace(str(PUBLISHED_PORT), str(HAPROXY_PORT))
        text = text.replace("{{ files_dir }}", str(home)).replace("{{ node.address }}", self.lab.address(APPLICATION))
        (home / "pgbouncer.ini").write_text(text)
        (home / "users").write_text(f'"postgres" "{PASSWORD}"\n')
        self.lab.shell(APPLICATION, f"{shlex.join([*AS_POSTGRES, 'pgbouncer', str(home / 'pgbouncer.ini')])} &")

    def post(self, host: int, path: str, body: dict[str, str]) -> None:
        try:
            self.request(host, path, body)
        except OSError as error:
            raise Failed(f"the {path} failed: {error}") from error

    def failback(self, primary: int) -> None:
        """Only the synchronous standby can take over, so this is another switchover."""
        self.switchover(primary)

    def drain(self, primary: int) -> None:
        self.switchover(primary)
        terminate(self.lab, primary, "patroni.yml")
        home = shlex.quote(str(pg_database.home(self.lab, primary)))
        self.lab.shell(primary, f"cd {home}; {self.daemon()} patroni.yml &")

    def restart(self, primary: int) -> None:
        """Restarts the standbys, and then switches over, which restarts the primary."""
        for host in set(self.lab.hosts) - {primary}:
            self.post(host, "restart", {"role": "replica"})
        self.switchover(wait("a synchronous standby", self.primary))

    def reboot(self, primary: int) -> None:
        self.switchover(primary)
        terminate(self.lab, primary, "patroni.yml")
        terminate(self.lab, primary, "--initial-cluster")
        self.lab.crash(primary)
        self.lab.cable(primary)
        self.boot(primary)
