"""The common PostgreSQL drivers connect with the strings that `service show` prints, and with the manual's settings."""

import re
import socket

import pytest

import pools
from hosts import VIRTUAL_IP, Hosts
from support import REPOSITORY, wait_for

WHO = "SELECT current_user || ' ' || current_database() || ' ' || pg_is_in_recovery()"
# The further field that only this driver accepts.
OWN_FIELD = {"jdbc": "jdbc_url", "psycopg": "published_connection_string"}


@pytest.fixture(scope="module")
def hosts():
    with Hosts(2) as started:
        pools.create_database(started, 2, "scram-sha-256")
        yield started


@pytest.fixture(scope="module")
def printed(hosts):
    return pools.ready(hosts)


def test_the_text_has_the_uris_of_the_json(hosts, printed):
    assert [printed[field] for field in ("local_uri", "vip_uri", "published_uri")] == [
        "postgresql://127.0.0.1:15432/DATABASE",
        f"postgresql://{VIRTUAL_IP}:5432/DATABASE",
        "postgresql://10.0.0.1:15432,10.0.0.2:15432/DATABASE",
    ]
    text, wide = (hosts.run("service", "show", "db", *more).stdout for more in ([], ["-o", "wide"]))
    # The head of the text names the only declared database.
    for field in ("local_uri", "vip_uri"):
        assert f" {printed[field].replace('DATABASE', 'shop')} " in text
    for field in ("published_uri", *OWN_FIELD.values()):
        assert f" {printed[field]}" in text
    assert "[[service]]" in wide and "[[service]]" not in text


@pytest.mark.parametrize("driver", pools.DRIVERS)
def test_a_driver_reaches_the_primary_with_the_printed_strings(hosts, printed, driver):
    standby = next(node for node in hosts.nodes if node.name != printed["primary"])
    fields = ["local_uri", "vip_uri"]
    if driver != "node-postgres":
        fields.append("published_uri")
    if driver in OWN_FIELD:
        fields.append(OWN_FIELD[driver])
    each = [pools.Pool(field, printed[field], WHO) for field in fields]
    each.append(pools.Pool("documented", printed["published_uri"], WHO, is_documented=True))
    with pools.client(driver, standby.namespace, each, hosts.dir / f"{driver}.log") as client:
        for pool in each:
            # On a busy machine, the documented timeouts can fail an attempt. The report of a failure has the log.
            values = wait_for(lambda it=pool: {a.text for a in client.attempts(it.name) if a.is_ok}, pool.name)
            assert values == {"shop shop false"}, pool.name


def test_the_examples_in_the_manual_are_the_code_of_these_clients():
    def lines(text):
        return "\n".join(line.strip() for line in text.splitlines() if line.strip())

    sources = {"java": "Writer.java", "go": "writer.go", "js": "writer.mjs", "python": "writer.py"}
    manual = (REPOSITORY / "docs/reference/postgres-clients.md").read_text()
    examples = re.findall(rf"```({'|'.join(sources)})\n(.*?)```", manual, re.DOTALL)
    assert {language for language, _ in examples} == set(sources)
    for language, example in examples:
        assert lines(example) in lines((pools.SOURCES / sources[language]).read_text())


def test_a_switchover_ends_the_wait_of_a_client_of_the_virtual_ip(hosts, printed):
    primary = hosts.node(pools.ready(hosts)["primary"])
    # Without keepalives, this client sends nothing once the server has acknowledged its statement.
    sleep = pools.Pool("waiting", printed["vip_uri"], "SELECT pg_sleep(600)")
    with primary.namespace.entered():
        listener = socket.create_server((primary.ip, 7422))
    with (
        pools.client("libpq", hosts.client, [sleep], hosts.dir / "waiting.log") as client,
        # The resets must spare the host's other addresses.
        listener,
        hosts.client.connect(primary.ip, 7422) as other,
    ):
        uri = pools.completed("psql", printed["vip_uri"])
        sleeping = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND now() - query_start > '0.3 s'"
        wait_for(lambda: hosts.client.run(pools.PSQL, "-XAt", uri, f"-c{sleeping}").stdout, "the statement")
        hosts.ctl("service", "switchover", "db")
        assert not wait_for(lambda: client.attempts(sleep.name), "the client's error")[0].is_ok
        with listener.accept()[0] as accepted:
            other.sendall(b"x")
            assert accepted.recv(1) == b"x"
