"""A cluster with its workload and clients, and the means to observe it."""

import contextlib
import json
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from campaign.consumer import Consumer
from campaign.databases import COPIES, PASSWORD, Database, MariaDb, Postgres, Redis
from campaign.fencing import FenceDevices
from campaign.holders import JOB_PERIOD, Holder
from campaign.machines import Machine, Site
from campaign.sessions import SessionError
from campaign.story import Story
from campaign.visitor import Visitor
from campaign.writer import Writer
from s3_store import S3Store

POLL_INTERVAL = 1.0
# Seconds for the first start of the workload, which creates and copies three databases at once.
SETUP_TIMEOUT = 300
# A command's output is cut to this many characters in the story.
OUTPUT_LIMIT = 600


class World:
    """The state that the operations, the runbooks and the assertions share."""

    def __init__(
        self,
        site: Site,
        story: Story,
        store: S3Store | None,
        logical_bin: str | None,
        old_bin: str | None,
        has_own_archive: bool,
    ) -> None:
        """With `logical_bin`, PostgreSQL runs these programs and has a consumer of a failover slot.

        Otherwise it runs version 15: the programs in `old_bin`, or else Debian's. `store` receives the backups,
        except those of PostgreSQL with `has_own_archive`.
        """
        self.site = site
        self.story = story
        self.fences = FenceDevices(site, story)
        self.store = store
        self.postgres = Postgres(site, bool(store) and not has_own_archive, logical_bin, old_bin)
        databases = (self.postgres, MariaDb(site, bool(store)), Redis(site, bool(store)))
        self.databases: dict[str, Database] = {each.name: each for each in databases}
        self.writers = {name: Writer(database, story) for name, database in self.databases.items()}
        self.consumer = Consumer(databases[0], self.writers["postgres"], story) if logical_bin else None
        self.holders = {name: Holder(name, site.dir, story) for name in ("relay", "single", "job")}
        self.visitor = Visitor(site, story)
        self.clients: list[Writer | Holder | Visitor] = [*self.writers.values(), *self.holders.values(), self.visitor]
        self.service_file = site.dir / "services.toml"
        self.backup, self.backup_key = site.dir / "backup.age", site.dir / "backup.key"
        # The node of each database's latest primary, as far as the campaign has seen.
        self.last_primary: dict[str, str] = {}
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        """Starts the workload and its clients, and takes the first backup."""
        self.site.run("secret", "create", "password", input=PASSWORD)
        self.site.run("secret", "create", "replication", input=PASSWORD)
        if self.store:
            self.store.enable(self.site, self.site.dir / "site.kit", "--detach")
        self.fences.register()
        self.repeat(self.fences.serve, 0.2)
        self.visitor.prepare()
        self.write_service_file()
        self.site.run("service", "apply", "-f", self.service_file, "--detach")
        for name, database in self.databases.items():
            self._create_schema(database)
            self.repeat(self.writers[name].step)
        for holder in self.holders.values():
            self.repeat(holder.read, 0.5)
        self.repeat(self.visitor.step, 0.2)
        since = time.monotonic()
        is_up = self.wait(lambda: not self.failing(since) and not self.degraded(self.status()), SETUP_TIMEOUT)
        assert is_up, f"the workload did not start: {self.failing(since)} {self.degraded(self.status())}"
        if self.consumer:
            assert self.wait(self.consumer.create_slot, SETUP_TIMEOUT), "cannot create the failover slot"
            self.repeat(self.consumer.step)
            assert self.wait(self.has_protected_slot, SETUP_TIMEOUT), "the failover slot is not synchronized"
        (self.site.dir / "backup.pub").write_text(self.site.run("snapshot", "keygen", self.backup_key).stdout)
        assert self.save_backup(), "the first backup failed"

    def close(self) -> None:
        """Stops the clients."""
        self._stop.set()
        for thread in self._threads:
            thread.join()
        for writer in self.writers.values():
            writer.close()

    def write_service_file(self) -> None:
        """Writes the file that the operator applies."""
        self.service_file.write_text(self._services() + self.visitor.service())

    def _services(self) -> str:
        return "".join(
            [
                self.databases["postgres"].service_file(),
                self.holders["relay"].task(keys='only = "primary"'),
                self.databases["mariadb"].service_file(),
                self.databases["redis"].service_file(),
                '[[service]]\nname = "single"\nmode = "exclusive"\nfence = "storage"\n',
                self.holders["single"].task(),
                f'[[service]]\nname = "job"\nmode = "job"\nschedule = "*/{JOB_PERIOD} * * * * *"\n',
                self.holders["job"].task(lines=15),
            ]
        )

    def declare_delayed_standby(self, machine: Machine | None) -> bool:
        """Applies the service file with or without a delayed standby, and tells whether that succeeded."""
        entry = f'read_only_standby = [{{ node = "{machine.name}", delay = "1h" }}]\n' if machine else ""
        return self.apply_with_keys("postgres", entry)

    def apply_with_keys(self, name: str, keys: str) -> bool:
        """Applies the service file with further keys for one database, and tells whether that succeeded."""
        services = self._services().replace(f'name = "{name}"\n', f'name = "{name}"\n{keys}')
        self.service_file.write_text(services + self.visitor.service())
        return self.operate("service", "apply", "-f", self.service_file, "--detach")

    def _create_schema(self, database: Database) -> None:
        def attempt() -> bool:
            if self.replication(self.status(), database.name).get("state") == "serving":
                with contextlib.suppress(SessionError):
                    database.create_schema(self.primary(database.name))
                    return True
            return False

        assert self.wait(attempt, SETUP_TIMEOUT), f"cannot create the schema of {database.name}"

    def repeat(self, step: Callable[[], float | None], interval: float = POLL_INTERVAL) -> None:
        """Calls a function in a thread until `close`. The function may return the seconds until its next call."""

        def loop() -> None:
            try:
                while not self._stop.wait(step() or interval):
                    pass
            except Exception as error:
                self.story.fail(error)

        self._threads.append(threading.Thread(target=loop))
        self._threads[-1].start()

    def wait(self, condition: Callable[[], object], seconds: float) -> bool:
        """Polls until a condition holds or the time has passed. Raises any violation that is found meanwhile."""
        deadline = time.monotonic() + seconds
        while True:
            self.story.raise_failure()
            is_last = time.monotonic() >= deadline
            if condition():
                return True
            if is_last:
                return False
            time.sleep(POLL_INTERVAL)

    def sleep(self, seconds: float) -> None:
        """Lets a fault last."""
        self.wait(lambda: False, seconds)

    def query(
        self, *arguments: str | Path, timeout: int = 5, node: Machine | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs `musterctl` on a host, by default a connected one. It may fail."""
        return self.site.run("--timeout", f"{timeout}s", *arguments, check=False, node=node)

    def operate(self, *arguments: str | Path, timeout: int = 30, node: Machine | None = None) -> bool:
        """Runs a command of the operator, adds it to the story, and tells whether it succeeded."""
        self.story.tell(f"$ musterctl {' '.join(map(str, arguments))}")
        done = self.query("--yes", *arguments, timeout=timeout, node=node)
        self.story.tell(f"  exit status {done.returncode}: {one_line(done.stdout + done.stderr)}")
        return done.returncode == 0

    def save_backup(self) -> bool:
        """Replaces the backup of the cluster."""
        return self.operate("snapshot", "save", self.backup, "--recipients-file", self.site.dir / "backup.pub")

    def status(self) -> Any:
        """Returns the output of `status`, or None without a quorum."""
        done = self.query("-o", "json", "status")
        if done.returncode != 0:
            return None
        status = json.loads(done.stdout)
        for name in self.databases:
            if primary := self.replication(status, name).get("primary"):
                self.last_primary[name] = primary
        return status

    @staticmethod
    def replication(status: Any, name: str) -> dict[str, Any]:
        """Returns the object `replication` of a service, which is empty if it is unknown."""
        services = status["services"] if status else []
        return next((service.get("replication") or {} for service in services if service["name"] == name), {})

    def primary(self, name: str) -> Machine:
        """Returns the host of a database's current or latest primary."""
        self.status()
        return self.site.node(self.last_primary[name])

    def standbys(self, name: str) -> list[Machine]:
        """Returns the hosts of a database's other instances that can be promoted."""
        instances = self.replication(self.status(), name).get("instances", [])
        nodes = {each["node"] for each in instances if not each.get("read_only")} - {self.last_primary[name]}
        return [machine for machine in self.site.nodes if machine.name in nodes]

    def has_protected_slot(self) -> bool:
        """Tells whether the consumer has read from its slot, and Muster reports no problem with that slot."""
        status = self.status()
        has_problem = not status or any(each["kind"].startswith("slot_") for each in status["cluster"]["problems"])
        return bool(self.consumer and self.consumer.received) and not has_problem

    def failing(self, since: float) -> list[str]:
        """Describes the clients that have had no success since a monotonic time."""
        return [f"{client.name} ({client.error})" for client in self.clients if client.last_success < since]

    def degraded(self, status: Any) -> list[str]:
        """Describes the hosts that are not up, and the databases that lack a standby."""
        if not status:
            return ["no quorum"]
        found = [
            f"{node['name']} is {node['state']} with its agent {node['agent']}"
            for node in status["nodes"]
            if (node["state"], node["agent"]) != ("alive", "up")
        ]
        for name in self.databases:
            replication = self.replication(status, name)
            instances = replication.get("instances", [])
            found += [
                f"{each['instance']} on {each['node']} is {each['state']}, in sync: {each['in_sync']}"
                f" ({each['problem'] or each['message']})"
                for each in instances
                if each["state"] not in ("primary", "streaming", "replaying")
                or not (each["in_sync"] or each.get("read_only"))
                or each["reinit_pending"]
            ]
            copies = sum(not each.get("read_only") for each in instances)
            if copies != COPIES or not replication["can_fail_over"] or replication["confirmed_by"] != 1:
                found.append(f"{name} has {len(instances)} instances and is not ready for a failover")
        return found


def one_line(output: str) -> str:
    """Shortens the output of a command for the story."""
    return " ".join(output.split())[:OUTPUT_LIMIT]
