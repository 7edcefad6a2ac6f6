"""Measures `service restore` of a pgbench database beside plain pgBackRest, and the recovery point. It needs root.

Both use the same store and the same options. The disk needs eight times the database's size.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cluster import environment
from hosts import Host, Hosts
from postgres_disks import AS_POSTGRES, BIN, make_directory
from s3_store import BUCKET, REGION, S3Store
from support import wait_for

LIMIT = 4 * 3600
TARGET_FACTOR = 1.3
TARGET_RECOVERY_POINT = 65
LAST_ACCOUNT = "SELECT max(aid) FROM pgbench_accounts"
BACKLOG = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"


def execute(command: list[str], variables: dict[str, str] | None = None) -> str:
    """Runs a program that may take hours."""
    done = subprocess.run(command, capture_output=True, text=True, env=environment() | (variables or {}), timeout=LIMIT)
    assert done.returncode == 0, f"{command} has failed:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


class Bench:
    """The measurements on one cluster, in seconds."""

    def __init__(self, site: Hosts, store: S3Store, scale: int) -> None:
        self.site, self.store, self.scale = site, store, scale
        self.seconds: dict[str, float] = {}

    @contextlib.contextmanager
    def timed(self, name: str) -> Iterator[None]:
        os.sync()
        start = time.monotonic()
        yield
        self.seconds[name] = time.monotonic() - start
        print(f"{name}: {self.seconds[name]:.1f} s (load {os.getloadavg()[0]:.1f})", flush=True)

    def run(self, *command: str | Path) -> str:
        return execute(self.site.client.command(*AS_POSTGRES, *command))

    def ctl(self, *arguments: str) -> None:
        execute(self.site.command("--yes", "--timeout", f"{LIMIT}s", *arguments), self.store.key.environment)

    def sql(self, host: str | Path, *statements: str) -> str:
        return self.run(BIN / "psql", "-XAtqw", "-h", host, *(f"--command={each}" for each in statements))

    def fill(self, host: str | Path) -> None:
        self.run(BIN / "pgbench", "-qi", "-I", "dtGvp", "-s", str(self.scale), "-h", host, "postgres")
        print("database:", self.sql(host, "CHECKPOINT", "SELECT pg_size_pretty(pg_database_size('postgres'))"))

    def check_rows(self, host: str | Path) -> None:
        assert self.sql(host, LAST_ACCOUNT) == str(self.scale * 100_000)

    def measure_floor(self) -> None:
        root, store = make_directory(self.site.dir / "floor"), self.store
        data, config = root / "data", root / "pgbackrest.conf"
        repository = f"""type=s3 s3-endpoint={store.ip} storage-port={store.port} storage-ca-file={store.ca_file}
            s3-uri-style=path s3-region={REGION} s3-bucket={BUCKET} path=/floor s3-key={store.key.id}
            s3-key-secret={store.key.secret} cipher-type=aes-256-cbc cipher-pass=floor bundle=y retention-full=9"""
        others = f"""compress-type=zst start-fast=y process-max={min(len(os.sched_getaffinity(0)), 8)}
            log-level-file=off lock-path={root} spool-path={root} [db] pg1-path={data} pg1-socket-path={root}"""
        config.write_text("\n".join(["[global]", *(f"repo1-{each}" for each in repository.split()), *others.split()]))
        tool = ["pgbackrest", f"--config={config}", "--stanza=db"]

        @contextlib.contextmanager
        def server(options: str) -> Iterator[None]:
            control = [str(BIN / "pg_ctl"), f"--timeout={LIMIT}", f"--pgdata={data}"]
            self.run(*control, "start", "-l", root / "log", "-o", f"-h '' -k {root} {options}")
            wait_for(lambda: "ready" in (data / "postmaster.pid").read_text(), "the server", LIMIT, 0.05)
            yield
            self.run(*control, "stop", "-m", "immediate")

        self.run(BIN / "initdb", "-N", "-k", "-A", "trust", data)
        with server(""):
            self.fill(root)
        with server(f"-c archive_mode=on -c archive_command='{' '.join(tool)} archive-push %p'"):
            self.run(*tool, "stanza-create")
            with self.timed("plain backup"):
                self.run(*tool, "backup", "--type=full")
            with self.timed("plain copy for a standby"):
                self.run(BIN / "pg_basebackup", "-c", "fast", "-h", root, "-D", root / "standby")
        shutil.rmtree(data)
        with self.timed("plain restore"):
            self.run(*tool, "restore")
            with server("-c hot_standby=off"):
                self.check_rows(root)
        shutil.rmtree(root)

    def replication(self) -> Any:
        return next(each for each in self.site.ctl("status")["services"] if each["name"] == "db")["replication"]

    def primary(self) -> Host:
        return self.site.node(self.replication()["primary"])

    def settle(self) -> None:
        wait_for(lambda: sum(each["in_sync"] for each in self.replication()["instances"]) == 3, "standbys", LIMIT, 1)

    def print_memory(self, moment: str) -> None:
        statuses = [Path(f"/proc/{host.agent_pid()}/status").read_text().split() for host in self.site.nodes]
        now, peak = (max(int(each[each.index(key) + 1]) for each in statuses) / 1024 for key in ("VmRSS:", "VmHWM:"))
        print(f"largest RSS of an agent {moment}: {now:.1f} MiB, peak {peak:.1f} MiB")

    def create_service(self) -> None:
        self.site.run("secret", "create", "password", input="secret")
        self.site.apply(
            f"""
            [[service]]
            name = "db"
            mode = "promotable"
            count = 3
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            data = "{make_directory(self.site.dir / "db")}/${{MUSTER_NODE}}"
            password = {{ secret = "password" }}
            hba = ["host all postgres 10.0.0.0/24 trust"]
            """
        )
        self.settle()
        self.fill(self.primary().ip)
        self.settle()
        self.print_memory("before the backup")
        with self.timed("backup enable"):
            self.ctl(*self.store.enable_arguments(self.site.dir / "site.kit"))
        self.settle()

    def measure_recovery_point(self) -> None:
        """The worst case is a commit just after a switch of the segment."""
        ip = self.primary().ip
        wait_for(lambda: self.sql(ip, BACKLOG) == "0", "the archiver", LIMIT, 1)
        with self.timed("recovery point"):
            statements = (
                "SELECT pg_switch_wal()",
                "CREATE TABLE mark ()",
                "SELECT pg_walfile_name(pg_current_wal_lsn())",
            )
            query = f"SELECT last_archived_wal >= '{self.sql(ip, *statements).split()[-1]}' FROM pg_stat_archiver"
            wait_for(lambda: self.sql(ip, query) == "t", "the segment", LIMIT, 0.25)

    def measure_restore(self) -> None:
        self.print_memory("before the restore")
        with self.timed("service restore, until a commit"):
            self.ctl("service", "restore", "db")
            ip = self.primary().ip
            self.check_rows(ip)
            self.sql(ip, "DROP TABLE mark")
        self.settle()
        self.print_memory("after the restore")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=int, default=67, help="the scale of pgbench; 67 yields 1 GB")
    scale = parser.parse_args().scale
    with Hosts() as site, S3Store.of(site) as store:
        site.dir.chmod(0o755)
        bench = Bench(site, store, scale)
        bench.measure_floor()
        bench.create_service()
        bench.measure_recovery_point()
        bench.measure_restore()
    seconds = bench.seconds
    limit = TARGET_FACTOR * seconds["plain restore"] + seconds["plain copy for a standby"]
    targets = {"service restore, until a commit": limit, "recovery point": TARGET_RECOVERY_POINT}
    for name, target in targets.items():
        print(f"{name}: {seconds[name]:.1f} s, target {target:.1f} s: {'met' if seconds[name] <= target else 'MISSED'}")
    return int(any(seconds[name] > target for name, target in targets.items()))


if __name__ == "__main__":
    sys.exit(main())
