"""The floor of a switchover: three plain PostgreSQL servers on loopback, switched by hand without a cluster manager."""

import os
import select
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg2

import pg_database
from lab import Lab, now, run, wait
from pg_client import LOGIN, connect
from pg_database import AS_POSTGRES, PARAMETERS, PG_BIN

FIRST_PORT = 25430
POLL_S = 0.001
WARM_UP_S = 2.0
CHECKPOINTS = 5
# A standby notices the new primary at once, and does not fill the segment of the new timeline.
URGENT = {"wal_retrieve_retry_interval": "5ms", "wal_init_zero": "off"}


class Server:
    def __init__(self, lab: Lab, number: int) -> None:
        self.data, self.port = pg_database.home(lab, number) / "data", FIRST_PORT + number
        self.log = Path(lab.dir, "log", f"h{number}")
        self.target = f"host=127.0.0.1 port={self.port}"
        self.process: subprocess.Popen[bytes] | None = None

    def configure(self, primary: "Server | None", extra: dict[str, str] | None = None) -> None:
        settings = {
            **PARAMETERS,
            "port": self.port,
            "unix_socket_directories": "",
            "synchronous_standby_names": "ANY 1 (*)",
            "primary_conninfo": f"{primary.target} {LOGIN}" if primary else "",
            **(extra or {}),
        }
        (self.data / "postgresql.auto.conf").write_text("".join(f"{key} = '{it}'\n" for key, it in settings.items()))
        if self.process:
            self.process.send_signal(signal.SIGHUP)

    def start(self, primary: "Server | None") -> None:
        self.configure(primary)
        if primary:
            run(*AS_POSTGRES, "touch", self.data / "standby.signal")
        with self.log.open("a") as log:
            command = [*AS_POSTGRES, "--pdeathsig", "QUIT", f"{PG_BIN}/postgres", "-D", str(self.data)]
            self.process = subprocess.Popen(command, cwd="/", stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait("the server to start", self.connect)

    def connect(self) -> bool:
        with suppress(psycopg2.OperationalError):
            self.session = connect(self.target)
            return True
        return False

    def sql(self, statement: str) -> Any:  # noqa: ANN401
        with self.session.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall()[0][0] if cursor.description else None

    def stop(self, how: signal.Signals) -> None:
        if self.process:
            # `wait` with a time limit would poll.
            handle = os.pidfd_open(self.process.pid)
            self.process.send_signal(how)
            if not select.select([handle], [], [], 120)[0]:
                self.process.kill()
            os.close(handle)
            self.process.wait()
            self.process = None


def switch(old: Server, new: Server, other: Server, rate: int) -> float:
    """Returns the seconds from the start of the shutdown to the first confirmed commit on an open connection."""
    streaming = "select count(*) = 2 from pg_stat_replication where state = 'streaming'"
    wait("two standbys", lambda: old.sql(streaming))
    command = [
        f"{PG_BIN}/pgbench",
        "--no-vacuum",
        "--client=4",
        f"--rate={rate}",
        "--time=100",
        f"{old.target} {LOGIN}",
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
        try:
            time.sleep(WARM_UP_S)
            for standby in (new, other):
                standby.configure(old, URGENT)
            for _ in range(CHECKPOINTS):
                old.sql("checkpoint")
            start = now()
            old.stop(signal.SIGINT)
            replayed = "select pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn()"
            wait("the replay", lambda: new.sql(replayed), every_s=POLL_S)
            other.configure(new, URGENT)
            new.sql("select pg_promote(false)")
            wait("the promotion", lambda: not new.sql("select pg_is_in_recovery()"), every_s=POLL_S)
            new.sql("insert into confirmed values (0)")
            outage_s = (now() - start) / 1e9
        finally:
            load.kill()
    new.configure(None)
    other.configure(new)
    old.start(new)
    return outage_s


def outages(lab: Lab, template: Path, runs: int, rate: int) -> Iterator[float]:
    """Uses the disks of the lab's hosts, and the loopback interface of the caller's network namespace."""
    run("ip", "link", "set", "lo", "up")
    servers = [Server(lab, host) for host in lab.hosts]
    try:
        for server in servers:
            pg_database.install(template, server.data)
        os.sync()
        for server in servers:
            server.start(None if server is servers[0] else servers[0])
        for _ in range(runs):
            yield switch(servers[0], servers[1], servers[2], rate)
            servers = servers[1:] + servers[:1]
    finally:
        for server in servers:
            server.stop(signal.SIGQUIT)
