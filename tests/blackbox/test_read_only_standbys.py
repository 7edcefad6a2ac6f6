"""Read-only and delayed standbys of real PostgreSQL. The tests share one cluster, and run in order."""

import os
import re
import shutil
import signal
import textwrap
import time
import urllib.error
from pathlib import Path

import pytest

from hosts import Hosts
from support import REPOSITORY, arguments_of, require_tool, send_signal, wait_for

BIN = "/usr/lib/postgresql/15/bin"
# The other three nodes have the instances that can be promoted. Without them, these two are still a quorum.
REPORTS, DELAYED = "n1", "n2"
# Seconds. A primary that waits for a frozen standby does so for at least this long.
WAL_SENDER_TIMEOUT = 60


class Database:
    def __init__(self, hosts):
        self.hosts = hosts

    def apply(self, *arguments, delay="1h", reports="0s", keys=""):
        entries = f'{{ node = "{REPORTS}", delay = "{reports}" }}, {{ node = "{DELAYED}", delay = "{delay}" }}'
        text = f"""
            [[service]]
            name = "db"
            mode = "promotable"
            count = 3
            stop_timeout = "{2 * WAL_SENDER_TIMEOUT}s"
            read_only_standby = [{entries}]
            placement.require = ["node != {DELAYED}"]
            {keys}
            port = [{{ name = "read", port = 5432, role = "replica" }}]
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            data = "{self.data("${MUSTER_NODE}")}"
            password = {{ secret = "password" }}
            hba = ["host all postgres 10.0.0.0/24 trust"]
            [service.task.postgres.parameters]
            shared_buffers = "16MB"
            wal_keep_size = "64MB"
            max_wal_senders = 16
            wal_sender_timeout = "{WAL_SENDER_TIMEOUT}s"
        """
        self.hosts.apply(text, *arguments)

    def data(self, node):
        return f"{self.hosts.dir}/pg/{node}"

    def replication(self):
        return next(each for each in self.hosts.ctl("status")["services"] if each["name"] == "db")["replication"]

    def on(self, node):
        return next(each for each in self.replication()["instances"] if each["node"] == node)

    def primary(self, other_than=None):
        def serving():
            status = self.replication()
            return status["state"] == "serving" and status["primary"] != other_than and status["primary"]

        return wait_for(serving, "a primary")

    def sql(self, node, *statements):
        target = f"host={self.hosts.node(node).ip} user=postgres connect_timeout=3"
        commands = [f"--command={each}" for each in statements]
        return self.hosts.client.run(f"{BIN}/psql", "-XAtq", "-vON_ERROR_STOP=1", target, *commands).stdout.strip()

    def rows(self, node):
        return [int(line) for line in self.sql(node, "SELECT id FROM ledger ORDER BY id").split()]

    def wait_received(self, primary):
        end = self.sql(primary, "SELECT pg_current_wal_flush_lsn()")
        for node in (REPORTS, DELAYED):
            query = f"SELECT pg_last_wal_receive_lsn() >= '{end}'"
            wait_for(lambda node=node, query=query: self.sql(node, query) == "t", f"{node} to receive the WAL")

    def wait_state(self, node, state):
        wait_for(lambda: self.on(node)["state"] == state, f"{node} to be {state}")

    def processes(self, node, title):
        return [pid for pid in self.hosts.node(node).pids() if re.match(title, " ".join(arguments_of(pid)))]

    def catch_up(self, rows):
        """Lets the delayed standby apply everything, and delays it again."""
        self.apply("--detach", delay="1ms")
        wait_for(lambda: self.rows(DELAYED) == rows, "the delayed standby to catch up")
        self.apply("--detach")
        wait_for(lambda: self.sql(DELAYED, "SHOW recovery_min_apply_delay") == "1h", "the delay")
        self.wait_state(DELAYED, "streaming")


@pytest.fixture(scope="module")
def db():
    require_tool(f"{BIN}/postgres")
    with Hosts(5) as hosts:
        hosts.dir.chmod(0o755)
        (hosts.dir / "pg").mkdir()
        shutil.chown(hosts.dir / "pg", "postgres")
        for node in (REPORTS, DELAYED):
            hosts.ctl("node", "promote", node)
        hosts.run("secret", "create", "password", input="test")
        database = Database(hosts)
        database.apply()
        database.sql(database.primary(), "CREATE TABLE ledger AS SELECT 1 AS id")
        database.catch_up([1])
        yield database


def test_status_and_routing(db):
    hosts, primary = db.hosts, db.primary()
    db.sql(primary, "INSERT INTO ledger VALUES (2)", "CREATE TABLE filler AS SELECT generate_series(1, 30000)")
    wait_for(lambda: db.rows(REPORTS) == [1, 2], "the row on the reporting standby")
    db.wait_received(primary)
    assert db.rows(DELAYED) == [1]
    query = (
        "SELECT client_addr FROM pg_stat_replication"
        " WHERE sync_state = 'async' AND application_name <> 'muster-probe' ORDER BY 1"
    )
    assert db.sql(primary, query).split() == ["10.0.0.1", "10.0.0.2"]

    # The primary has measured the lag since the writes.
    end = int(db.sql(primary, "SELECT pg_current_wal_flush_lsn() - '0/0'"))
    wait_for(lambda: db.on(primary)["position"]["offset"] >= end and db.on(DELAYED)["lag"] == 0, "no lag")
    delayed = db.on(DELAYED)
    assert (delayed["read_only"], delayed["in_sync"], delayed["delay_ms"]) == (True, False, 3_600_000)
    assert 0 < delayed["effective_delay_ms"] < delayed["delay_ms"]
    assert not re.search(r"10\.0\.0\.[12]\b", db.replication()["connection_string"])
    shown = hosts.run("service", "show", "db").stdout
    assert re.search(r"n1 +read-only +streaming", shown)
    assert "so far, of 1h" in shown
    # A finding from the copying of the standbys lasts until the next simulation, up to 12 s after the last change.
    check = wait_for(lambda: hosts.run("check"), "the check to pass")
    assert "has not reached its delay" in check.stdout
    assert 'muster_replica_delay_seconds{service="db",node="n2"} 3600' in hosts.leader().get("/metrics")

    hosts.node(REPORTS).get("/v1/services/db/replica")
    with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
        hosts.node(DELAYED).get("/v1/services/db/replica")
    refusal.value.close()


def test_the_manual_recovers_a_dropped_table(db):
    primary = db.primary()
    before = db.sql(primary, "SELECT now()")
    db.sql(primary, "DROP TABLE ledger")
    db.wait_received(primary)
    page = (REPOSITORY / "docs/how-to/read-only-standbys.md").read_text()
    script = textwrap.dedent(re.search(r"```sh\n(.*?) *```", page, re.DOTALL)[1])
    copy = db.data("rescue")
    values = {"BIN": BIN, "DATA": db.data(DELAYED), "COPY": copy, "TIME": before, "DATABASE": "postgres"}
    variables = [f"{name}={value}" for name, value in {**values, "TABLE": "ledger"}.items()]
    db.hosts.node(DELAYED).run("runuser", "-u", "postgres", "--", "env", "-C", "/", *variables, "sh", "-ec", script)
    db.sql(primary, f"\\i {copy}.sql")
    assert (db.rows(primary), db.rows(DELAYED)) == ([1, 2], [1])


def test_the_delay_holds_when_a_failover_discards_received_wal(db):
    old = db.primary()
    delay = db.on(DELAYED)["effective_delay_ms"]
    # With this delay, the other standby applies the WAL that is discarded, and must be rewound.
    db.apply("--detach", reports="1ms")
    wait_for(lambda: db.on(REPORTS)["effective_delay_ms"], "the short delay")
    send_signal(db.processes(old, r"postgres: walsender muster_replication 10\.0\.0\.[345]"), signal.SIGSTOP)
    db.sql(old, "SET synchronous_commit = local", "INSERT INTO ledger VALUES (666)", "SELECT pg_switch_wal()")
    db.sql(old, "SET synchronous_commit = local", "INSERT INTO ledger VALUES (667)")
    db.wait_received(old)
    wait_for(lambda: 667 in db.rows(REPORTS), "the rows on the reporting standby")
    db.hosts.node(old).kill()
    new = db.primary(other_than=old)
    db.sql(new, "INSERT INTO ledger VALUES (3)")
    db.hosts.node(old).start()

    wait_for(lambda: db.rows(REPORTS) == [1, 2, 3], "the rewind of the reporting standby")
    db.wait_state(DELAYED, "replaying")
    assert db.rows(DELAYED) == [1]
    [postmaster] = db.processes(DELAYED, f"{BIN}/postgres -D")
    os.kill(postmaster, signal.SIGKILL)
    wait_for(lambda: db.processes(DELAYED, f"{BIN}/postgres -D") not in ([], [postmaster]), "a restart")
    assert wait_for(lambda: db.rows(DELAYED), "the restarted standby") == [1]
    db.wait_state(DELAYED, "replaying")
    assert db.on(DELAYED)["effective_delay_ms"] > delay

    db.catch_up([1, 2, 3])
    assert not list(Path(db.data(DELAYED)).parent.glob(f"{DELAYED}.old-*"))


def test_frozen_standbys_delay_no_commit_switchover_or_failover(db):
    wait_for(lambda: db.replication()["can_fail_over"], "the standbys")
    db.wait_state(REPORTS, "streaming")
    frozen = [pid for node in (REPORTS, DELAYED) for pid in db.processes(node, f"({BIN}/)?postgres")]
    send_signal(frozen, signal.SIGSTOP)
    try:
        started, first = time.monotonic(), db.primary()
        db.sql(first, "INSERT INTO ledger VALUES (4)")
        db.hosts.ctl("service", "switchover", "db")
        second = db.primary(other_than=first)
        assert time.monotonic() - started < WAL_SENDER_TIMEOUT / 3
        wait_for(lambda: db.replication()["can_fail_over"], "the former primary")
        started = time.monotonic()
        send_signal(db.processes(second, f"{BIN}/postgres -D"), signal.SIGKILL)
        db.sql(db.primary(other_than=second), "INSERT INTO ledger VALUES (5)")
        assert time.monotonic() - started < WAL_SENDER_TIMEOUT / 3
    finally:
        send_signal(frozen, signal.SIGCONT)
    wait_for(lambda: db.rows(REPORTS) == [1, 2, 3, 4, 5], "the reporting standby to catch up")


def test_the_lag_in_seconds_is_compared_with_the_rpo(db):
    def findings():
        return [each for each in db.hosts.ctl("check", check=False)["health"] if each["kind"] == "rpo_missed"]

    db.apply("--detach", keys='rpo = "1s"')
    wait_for(lambda: db.on(REPORTS)["lag_seconds"] == 0, "no lag")
    receiver = wait_for(lambda: db.processes(REPORTS, "postgres: walreceiver"), "the WAL receiver")
    send_signal(receiver, signal.SIGSTOP)
    try:
        db.sql(db.primary(), "CREATE TABLE late ()")
        [finding] = wait_for(findings, "the finding")
        assert f"the read-only standby on {REPORTS} lacks the writes of the last" in finding["message"]
        metric = rf'muster_replica_lag_seconds{{service="db",node="{REPORTS}"}} [1-9]'
        wait_for(lambda: re.search(metric, db.hosts.leader().get("/metrics")), "the metric")
    finally:
        send_signal(receiver, signal.SIGCONT)
    wait_for(lambda: db.on(REPORTS)["lag_seconds"] == 0 and not findings(), "the standby to catch up")


def test_reinit_does_not_call_a_read_only_standby_in_sync(db):
    assert "was copied and replicates" in db.hosts.run("--yes", "service", "reinit", "db", "--node", REPORTS).stdout
    assert wait_for(lambda: db.rows(REPORTS), "the copy") == [1, 2, 3, 4, 5]


def test_the_last_survivor_is_promoted_only_if_a_loss_is_accepted(db):
    hosts = db.hosts
    db.sql(db.primary(), "INSERT INTO ledger VALUES (6)")
    wait_for(lambda: 6 in db.rows(REPORTS), "the row on the reporting standby")
    for node in hosts.nodes[2:]:
        node.kill()
    db.wait_state(REPORTS, "detached")
    db.wait_state(DELAYED, "detached")
    assert db.replication()["primary"] is None
    for command in (
        ["promote", "db", "--node", REPORTS],
        ["promote", "db", "--node", DELAYED, "--accept-loss"],
        ["switchover", "db", "--to", REPORTS],
    ):
        refused = hosts.run("--yes", "service", *command, check=False)
        assert refused.returncode != 0
        assert "is a read-only standby" in refused.stderr
    assert (db.rows(REPORTS), db.rows(DELAYED)) == ([1, 2, 3, 4, 5, 6], [1, 2, 3])

    db.apply("--detach", delay="0s")
    wait_for(lambda: db.on(DELAYED)["promotion_loss"] and db.on(REPORTS)["promotion_loss"], "new responses")
    promoted = hosts.ctl("service", "promote", "db", "--node", REPORTS, "--accept-loss")
    assert re.search(r"at most \d+ s of writes are lost", str(promoted)), promoted
    db.sql(REPORTS, "INSERT INTO ledger VALUES (7)")
