"""Logical replication slots and password rotation of PostgreSQL. The tests share one cluster, and run in order."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import threading
import time
from pathlib import Path

import pytest

from hosts import Hosts
from support import arguments_of, missing, require_tool, send_signal, wait_for

BIN_15 = "/usr/lib/postgresql/15/bin"
BIN_18 = os.environ.get("MUSTER_TEST_PG18", "")
SENDERS = "SELECT pid FROM pg_stat_replication WHERE application_name LIKE 'muster\\_%' ORDER BY 1"


class Site(Hosts):
    def logs(self):
        tasks = self.run("--timeout", "5s", "service", "logs", "db", "--tail", "60", check=False).stdout
        return f"{super().logs()}\n\n==> db <==\n{tasks}"


class Database:
    def __init__(self, hosts, name, programs, port):
        self.hosts, self.name, self.bin, self.port = hosts, name, programs, port
        for secret in ("replication", "superuser"):
            hosts.run("secret", "create", f"{name}-{secret}", input=f"first-{secret}")
        hosts.apply(f"""
            [[service]]
            name = "{name}"
            mode = "promotable"
            count = 3
            [[service.task]]
            name = "server"
            [service.task.postgres]
            bin = "{programs}"
            port = {port}
            data = "{hosts.dir}/pg/{name}-${{MUSTER_NODE}}"
            password = {{ secret = "{name}-replication" }}
            superuser_password = {{ secret = "{name}-superuser" }}
            hba = ["host template1 postgres 10.0.0.0/24 scram-sha-256", "host postgres postgres 10.0.0.0/24 trust"]
            keep_old_data = 0
            [service.task.postgres.parameters]
            wal_level = "logical"
            shared_buffers = "16MB"
            wal_keep_size = "64MB"
            min_wal_size = "32MB"
            max_wal_size = "64MB"
            wal_sender_timeout = "3s"
        """)
        self.sql(self.settle()[0], "CREATE TABLE ledger (id int PRIMARY KEY)")

    def target(self, *hosts):
        addresses = ",".join(host.ip for host in hosts)
        return (
            f"host={addresses} port={self.port} user=postgres dbname=postgres connect_timeout=2 tcp_user_timeout=2000"
        )

    def psql(self, target, *statements, check=True):
        commands = [f"--command={each}" for each in statements]
        return self.hosts.client.run(f"{self.bin}/psql", "-XAtqw", "-vON_ERROR_STOP=1", target, *commands, check=check)

    def sql(self, host, *statements):
        return self.psql(self.target(host), *statements).stdout.strip()

    def wait_sql(self, host, query, expected):
        def matches():
            assert self.sql(host, query) == expected
            return True

        wait_for(matches, f"{expected!r} from {query!r} on {host.name}")

    def replication(self):
        return next(each for each in self.hosts.ctl("status")["services"] if each["name"] == self.name)["replication"]

    def settle(self, down=None):
        """Waits until the instances are in sync, and returns their hosts, the primary's first."""
        hosts = [host for host in self.hosts.nodes if host is not down]

        def primary():
            status = self.replication()
            ready = {
                it["node"] for it in status["instances"] if it["state"] in ("primary", "streaming") and it["in_sync"]
            }
            assert status["state"] == "serving" and ready == {host.name for host in hosts}, status
            return status["primary"]

        name = wait_for(primary, "the instances to be in sync", 60)
        return sorted(hosts, key=lambda host: host.name != name)

    def problem(self, kind):
        problems = self.hosts.ctl("status")["cluster"]["problems"]
        return "".join(it["message"] for it in problems if (it["kind"], it["service"]) == (kind, self.name))

    def create_slot(self, host, name, failover=True, then=()):
        option = ", failover => true" if failover else ""
        self.sql(host, f"SELECT pg_create_logical_replication_slot('{name}', 'test_decoding'{option})", *then)

    def wait_protected(self):
        """Waits until every standby has the slot `cdc`, and Muster knows that."""
        hosts = self.settle()
        query = "SELECT synced AND NOT temporary AND invalidation_reason IS NULL FROM pg_replication_slots"
        for standby in hosts[1:]:
            self.wait_sql(standby, f"{query} WHERE slot_name = 'cdc'", "t")
        wait_for(lambda: not self.problem("slot_unprotected"), "no unprotected slot")
        return hosts

    def rotate(self, secret, value):
        return self.hosts.run("secret", "set", f"{self.name}-{secret}", input=value).stderr

    def accepts(self, host, password, secret="replication"):
        login = "dbname=template1" if secret == "superuser" else "user=muster_replication"
        quoted = password.replace("\\", "\\\\").replace("'", "\\'")
        command = (f"{self.bin}/psql", "-Xw", f"{self.target(host)} {login} password='{quoted}'", "-c", "SELECT")
        return host.run(*command, check=False).returncode == 0

    def processes(self, host, title):
        return [pid for pid in host.pids() if title in " ".join(arguments_of(pid))]


class Traffic:
    """A writer, and `pg_recvlogical` on the slot `cdc`. Both follow the primary."""

    def __init__(self, db):
        self.db, self.acknowledged, self.output = db, [], db.hosts.dir / "changes"
        self.numbers = itertools.count(1)
        self.output.touch()

    def target(self):
        options = "target_session_attrs=primary keepalives_idle=1 keepalives_interval=1"
        return f"{self.db.target(*self.db.hosts.nodes)} {options}"

    @contextlib.contextmanager
    def consuming(self):
        receive = (
            f"{self.db.bin}/pg_recvlogical --start --no-loop -S cdc -s 1 -F 1 -f {self.output} -d '{self.target()}'"
        )
        script = f"while :; do {receive}; sleep 0.2; done"
        with self.db.hosts.client.background(["sh", "-c", script], self.db.hosts.dir / "consumer.log"):
            yield

    @contextlib.contextmanager
    def writing(self):
        stop = threading.Event()

        def write():
            while not stop.wait(0.05):
                number = next(self.numbers)
                done = self.db.psql(self.target(), f"INSERT INTO ledger VALUES ({number})", check=False)
                if done.returncode == 0 and not done.stderr:
                    self.acknowledged.append(number)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def received(self):
        return set(map(int, re.findall(r"ledger: INSERT: id\[integer\]:(-?\d+)\n", self.output.read_text())))

    def verify(self, primary):
        """The consumer receives new rows, has missed none, and has none that the primary lacks."""
        count = len(self.acknowledged)
        wait_for(lambda: len(self.acknowledged) > count + 2, "further commits")
        expected = set(self.acknowledged)
        wait_for(lambda: max(expected) in self.received(), "the consumer to catch up")
        received = self.received()
        assert expected - received == set()

        # A commit can reach the consumer before it is visible on the primary.
        def has_received_rows():
            assert received - set(map(int, self.db.sql(primary, "SELECT id FROM ledger").split())) == set()
            return True

        wait_for(has_received_rows, "the primary to have every received row")


@pytest.fixture(scope="module")
def hosts():
    with Site(3) as hosts:
        hosts.dir.chmod(0o755)
        (hosts.dir / "pg").mkdir()
        shutil.chown(hosts.dir / "pg", "postgres")
        yield hosts


@pytest.fixture(scope="module")
def db(hosts):
    if not BIN_18 or not Path(BIN_18, "postgres").exists():
        missing("MUSTER_TEST_PG18 does not name the programs of PostgreSQL 18")
    return Database(hosts, "db", BIN_18, 5432)


@pytest.fixture(scope="module")
def traffic(db):
    primary, standby, _ = db.settle()
    # Without a failover slot, nothing is kept for the standbys.
    db.wait_sql(primary, "SELECT count(*), count(restart_lsn) FROM pg_replication_slots", "2|0")
    assert db.sql(standby, "SHOW hot_standby_feedback") == "off"
    # After the insert, the standbys cannot use their copies until a consumer has advanced the slot.
    db.create_slot(primary, "cdc", then=["INSERT INTO ledger VALUES (0)"])
    # The standbys reconnect once, through their physical slots.
    db.wait_sql(primary, "SELECT count(restart_lsn) FROM pg_replication_slots WHERE active", "2")
    return Traffic(db)


def test_a_switchover_waits_for_the_failover_slot_and_reports_the_other(db, traffic):
    old, target, _ = db.settle()
    db.create_slot(old, "plain", failover=False)
    wait_for(lambda: "plain" in db.problem("slot_unprotected") and "cdc" in db.problem("slot_unprotected"), "advice")
    assert "would lose" in db.hosts.run("drain", old.name, "--dry-run").stderr
    db.settle()
    warnings = db.hosts.run("service", "switchover", "db", "--to", target.name, "--detach").stderr
    assert (
        "loses the logical replication slot plain" in warnings and "lacks the logical replication slot cdc" in warnings
    )
    with traffic.writing(), traffic.consuming():
        wait_for(lambda: db.replication()["primary"] == target.name, "the switchover")
        traffic.verify(target)
        wait_for(lambda: "slot plain when" in db.problem("slot_lost"), "the problem")
        wait_for(lambda: "ReplicationSlotLost" in db.hosts.run("events").stdout, "the event")
        db.wait_protected()
    # The former primary keeps nothing for the standbys that it had.
    db.wait_sql(old, "SELECT count(*), count(restart_lsn) FROM pg_replication_slots WHERE plugin IS NULL", "2|0")
    db.sql(old, "SELECT pg_drop_replication_slot('plain')")
    db.create_slot(target, "plain", failover=False)
    wait_for(lambda: not db.problem("slot_lost"), "the problem to end")
    db.sql(target, "SELECT pg_drop_replication_slot('plain')")


def test_one_secret_set_changes_a_password(db):
    primary, *standbys = db.settle()
    db.wait_sql(primary, "SELECT count(*) FROM pg_replication_slots WHERE active AND plugin IS NULL", "2")
    senders = db.sql(primary, SENDERS)
    for secret, value in (("replication", r"second:pass\'word"), ("superuser", "second-superuser")):
        note = db.rotate(secret, value)
        assert "without a restart" in note and "service restart" not in note
        wait_for(lambda secret=secret, value=value: db.accepts(primary, value, secret), "the new password")
        assert not db.accepts(primary, f"first-{secret}", secret)
    assert db.sql(primary, SENDERS) == senders
    db.sql(primary, f"SELECT pg_terminate_backend(pid) FROM ({SENDERS}) senders")
    wait_for(
        lambda: len(set(db.sql(primary, SENDERS).split()) - set(senders.split())) == len(standbys), "reconnections"
    )
    logs = [db.hosts.run("service", "logs", "db", "--tail", "10000").stdout]
    logs += [host.log.read_text() for host in db.hosts.nodes]
    assert not re.search("second:pass|second-superuser|SCRAM-SHA-256[$]", "".join(logs))
    refused = db.hosts.run("secret", "set", "db-replication", input="two\nlines", check=False)
    assert refused.returncode != 0 and "one line of text" in refused.stderr


def both_senders(db, primary):
    """Returns the processes of the WAL senders, once both standbys stream through their slots and no other is open."""
    assert db.sql(primary, "SELECT count(*) FROM pg_replication_slots WHERE active AND plugin IS NULL") == "2"
    assert len(db.sql(primary, SENDERS).split()) == 2

    def without_probes():
        # The process of a probe has the same title, but lasts only for a moment.
        processes = db.processes(primary, "walsender muster_replication")
        return processes if len(processes) == 2 else None

    return wait_for(without_probes, "exactly two WAL senders")


def test_a_failover_loses_no_change_and_finishes_a_rotation(db, traffic):
    with traffic.consuming():
        old, *standbys = db.wait_protected()
        # From here on, the standbys receive nothing: neither a row nor the new password.
        send_signal(wait_for(lambda: both_senders(db, old), "the senders of both standbys"), signal.SIGSTOP)
        db.sql(old, "SET synchronous_commit = local", "INSERT INTO ledger VALUES (-1)")
        db.rotate("replication", "third")
        wait_for(lambda: db.accepts(old, "third"), "the new password")
        waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'WaitForStandbyConfirmation'"
        db.wait_sql(old, waits, "1")
        old.kill()
        # The workers now wait for a response of the dead host.
        send_signal([pid for host in standbys for pid in db.processes(host, "slotsync worker")], signal.SIGHUP)
        new, _ = db.settle(down=old)
        with traffic.writing():
            traffic.verify(new)
            wait_for(lambda: db.accepts(new, "third"), "the new primary to finish the rotation")
            assert -1 not in traffic.received()
            # The former primary misses a rotation, and needs the new password for its rewind.
            db.rotate("replication", "fourth")
            old.start()
            db.wait_protected()
            traffic.verify(new)
    assert not db.problem("slot_lost")


def test_a_standby_that_is_down_blocks_no_consumer_and_keeps_no_wal(db, traffic):
    with traffic.writing(), traffic.consuming():
        primary, _, standby = db.settle()
        slot = db.sql(standby, "SHOW primary_slot_name")
        standby.kill()
        traffic.verify(primary)
        kept = f"SELECT restart_lsn IS NOT NULL FROM pg_replication_slots WHERE slot_name = '{slot}'"
        assert db.sql(primary, kept) == "t"
        db.sql(primary, *["SELECT pg_logical_emit_message(false, 'filler', '')", "SELECT pg_switch_wal()"] * 6)
        db.wait_sql(primary, kept, "f")
        standby.start()
        db.wait_protected()


def test_dropping_the_last_slot_ends_the_synchronization(db, traffic):
    primary, *standbys = db.settle()
    wait_for(lambda: db.sql(primary, "SELECT pg_drop_replication_slot('cdc')") == "", "the consumer to leave")
    for host in (*standbys, primary):
        db.wait_sql(host, "SELECT count(*), count(restart_lsn) FROM pg_replication_slots", "2|0")
    assert [db.sql(host, "SHOW hot_standby_feedback") for host in standbys] == ["off", "off"]
    assert not db.problem("slot_lost")


@pytest.mark.long
def test_repeated_changes_of_the_primary_under_load(db, traffic):
    # The fixture creates the slot, and the short tests drop it.
    if db.sql(primary := db.settle()[0], "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'") == "0":
        db.create_slot(primary, "cdc")
    traffic.acknowledged.clear()
    with traffic.writing(), traffic.consuming():
        for number, action in enumerate(["switchover", "switchover", "crash", "reinit", "restart", "crash"] * 2):
            # A switchover must itself wait for the slot.
            primary, standby, _ = db.wait_protected() if action == "crash" else db.settle()
            db.rotate("replication", password := f"round-{number}")
            started = time.monotonic()
            if action == "crash":
                primary.kill()
                traffic.verify(db.settle(down=primary)[0])
                primary.start()
            else:
                options = {"switchover": ["--to", standby.name], "reinit": ["--node", standby.name]}.get(action, [])
                db.hosts.run("--yes", "service", action, "db", *options)
            traffic.verify(db.settle()[0])
            wait_for(lambda password=password: db.accepts(db.settle()[0], password), "the new password")
            print(f"{action}: {time.monotonic() - started:.1f} s, {len(traffic.acknowledged)} rows")
    assert not db.problem("slot_lost")


def test_version_15_rotates_its_password_and_reports_the_slots_that_it_loses(hosts):
    require_tool(f"{BIN_15}/postgres")
    db = Database(hosts, "old", BIN_15, 5433)
    primary, target, _ = db.settle()
    db.create_slot(primary, "cdc", failover=False)
    assert db.sql(primary, "SELECT slot_name FROM pg_replication_slots") == "cdc"
    wait_for(lambda: "PostgreSQL 17 and later" in db.problem("slot_unprotected"), "advice")
    db.rotate("replication", "second")
    assert (
        "loses the logical replication slot cdc"
        in hosts.run("service", "switchover", "old", "--to", target.name).stderr
    )
    wait_for(lambda: "cdc" in db.problem("slot_lost"), "the report")
    wait_for(lambda: db.accepts(db.settle()[0], "second"), "the new password")
