"""Real PostgreSQL drivers with their pools, and a database with every path to its primary.

Each program in pool_clients/ takes four arguments for each pool: a name, `defaults` or `documented`, a connection
string and a statement. It repeats the statement, and prints `NAME MILLISECONDS ok|error TEXT` after each attempt.
"""

import contextlib
import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import environment
from hosts import VIRTUAL_IP, Hosts, Namespace
from support import NODE_MODULES, TARGET_DIR, require_node_module, require_tool, wait_for

SOURCES = Path(__file__).parent / "pool_clients"
BUILT = TARGET_DIR / "blackbox/pool_clients"
DRIVERS = ("jdbc", "pgx", "node-postgres", "asyncpg", "psycopg")
PASSWORD = "secret"
PSQL = "/usr/lib/postgresql/15/bin/psql"
# Seconds. The first build downloads the libraries and compiles Go's standard library.
BUILD_TIMEOUT = 600


@functools.cache
def _build(language: str) -> None:
    subprocess.run([SOURCES / "build", language, BUILT], check=True, timeout=BUILD_TIMEOUT)


def program(driver: str) -> list[str]:
    """Builds the client of a driver if necessary, and returns its command line."""
    match driver:
        case "jdbc":
            require_tool("mvn")
            require_tool("javac")
            _build("java")
            small = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
            return [require_tool("java"), *small, "-cp", f"{BUILT}{os.pathsep}{BUILT}/jars/*", "Writer"]
        case "pgx":
            require_tool("go")
            _build("go")
            return [str(BUILT / "writer")]
        case "node-postgres":
            require_node_module("pg")
            return [require_tool("node"), str(SOURCES / "writer.mjs")]
        case _:
            return [sys.executable, str(SOURCES / "writer.py"), driver]


def completed(driver: str, printed: str) -> str:
    """Adds the database and the credentials to a printed string, as the manual says."""
    if printed.startswith("host="):
        return f"{printed} dbname=shop user=shop password={PASSWORD}"
    prefix = "jdbc:" if driver == "jdbc" and not printed.startswith("jdbc:") else ""
    separator = "&" if "?" in printed else "?"
    return f"{prefix}{printed.replace('DATABASE', 'shop')}{separator}user=shop&password={PASSWORD}"


@dataclass(frozen=True)
class Pool:
    """`printed` is a string of `service show`."""

    name: str
    printed: str
    sql: str
    is_documented: bool = False


@dataclass(frozen=True)
class Attempt:
    """`time` is the end of the attempt, and `text` its value or its error."""

    time: float
    is_ok: bool
    text: str


@dataclass(frozen=True)
class Client:
    """A running program with several pools."""

    log: Path

    def attempts(self, name: str) -> list[Attempt]:
        # The last line may be incomplete.
        lines = self.log.read_text().split("\n")[:-1]
        fields = (line.split(" ", 3) for line in lines if line.startswith(f"{name} "))
        return [Attempt(int(ms) / 1000, outcome == "ok", text) for _, ms, outcome, text in fields]


@contextlib.contextmanager
def client(driver: str, namespace: Namespace, pools: Sequence[Pool], log: Path) -> Iterator[Client]:
    """Runs the client of a driver."""
    command = program(driver)
    for pool in pools:
        settings = "documented" if pool.is_documented else "defaults"
        command += [pool.name, settings, completed(driver, pool.printed), pool.sql]
    log.write_text("")
    with namespace.background(command, log, env=environment() | {"MUSTER_NODE_MODULES": str(NODE_MODULES)}):
        yield Client(log)


def create_database(hosts: Hosts, count: int, authentication: str) -> None:
    """Creates the service `db` with the database `shop`, a published port and a virtual IP. n4 gets no instance."""
    require_tool("/usr/lib/postgresql/15/bin/postgres")
    hosts.dir.chmod(0o755)
    (hosts.dir / "pg").mkdir()
    shutil.chown(hosts.dir / "pg", "postgres")
    hosts.run("secret", "create", "password", input=PASSWORD)
    hosts.apply(f"""
        [[service]]
        name = "db"
        mode = "promotable"
        count = {count}
        placement.require = ["node != n4"]
        port = [{{ name = "sql", port = 5432, publish = 15432 }}]
        [[service.task]]
        name = "server"
        [service.task.postgres]
        version = 15
        data = "{hosts.dir}/pg/${{MUSTER_NODE}}"
        password = {{ secret = "password" }}
        databases.shop.password = {{ secret = "password" }}
        hba = ["host shop shop 10.0.0.0/24 {authentication}"]
        keep_old_data = 0
        parameters = {{ shared_buffers = "16MB", max_connections = "600" }}
        [[service.task]]
        name = "address"
        only = "primary"
        vip.address = "{VIRTUAL_IP}"
    """)


def ready(hosts: Hosts) -> Any:
    """Returns the replication status once all standbys are in sync, and every path leads to the primary."""

    def status() -> Any:
        found = hosts.ctl("service", "show", "db")["replication"]
        assert all(it["in_sync"] and it["state"] in ("primary", "streaming") for it in found["instances"]), found
        for address in (f"{VIRTUAL_IP}:5432", *(f"{node.ip}:15432" for node in hosts.nodes)):
            uri = completed("psql", f"postgresql://{address}/DATABASE?connect_timeout=2")
            psql = hosts.client.run(PSQL, "-XAt", uri, "-cSELECT pg_is_in_recovery()")
            assert psql.stdout == "f\n"
        return found

    return wait_for(status, "the primary and its standbys")
