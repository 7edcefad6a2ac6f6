"""The example for Kafka fails no send and loses no acknowledged record in maintenance and failures.

The cases share one cluster and one producer, because a start takes the CPU time of seven JVMs.
"""

import re
import shutil

import pytest

from clustered_systems import SLOW
from kafka_system import BROKER_PORT, CONTROLLER_PORT, running_kafka
from support import LONG, arguments_of, wait_for


@pytest.fixture(scope="module")
def cluster_and_producer():
    with running_kafka(hosts=4 if LONG else 3) as kafka:
        yield kafka


@pytest.fixture
def kafka(cluster_and_producer, request):
    kafka = cluster_and_producer
    for host in kafka.hosts.nodes:
        if not host.agent_pid():
            host.start()
    with kafka.logs_on_failure():
        kafka.wait_until_whole("before the case")
    failures = request.session.testsfailed
    yield kafka
    if request.session.testsfailed > failures:
        kafka.print_logs()
    kafka.assert_nothing_failed_or_lost()


def others(kafka, host):
    return [member for member in kafka.members if member is not host]


def node_states(kafka):
    return {node["name"]: node["state"] for node in kafka.hosts.ctl("status")["nodes"]}


def wait_until_only_ready(kafka, hosts):
    wait_for(lambda: kafka.ready() == hosts, f"only {[host.name for host in hosts]} to be ready", SLOW)


def assert_drain_is_blocked(kafka, host):
    servers = kafka.servers()
    blocked = kafka.hosts.run("--yes", "drain", host.name, "--while-moving", check=False)
    assert "min_ready" in blocked.stdout + blocked.stderr
    kafka.wait_for_writes("during the blocked drain")
    assert kafka.servers() == servers
    kafka.ctl("undrain", host.name)


def test_brokers_need_passwords_and_survive_a_crash(kafka):
    client = ("client", kafka.password())
    for host in kafka.members:
        assert kafka.admits(host, BROKER_PORT, client)
        for login in (None, ("client", "wrong"), ("broker", kafka.password())):
            assert not kafka.admits(host, BROKER_PORT, login)
        for login in (None, client):
            assert not kafka.admits(host, CONTROLLER_PORT, login)
        assert not [pid for pid in host.namespace.pids() if kafka.password() in " ".join(arguments_of(pid))]
    assert sorted(kafka.voters()) == [0, 1, 2]

    victim = kafka.controller()
    victim.kill()
    kafka.wait_for_writes("without the active controller")
    for survivor in others(kafka, victim):
        wait_for(lambda host=survivor: kafka.node_command(host, "check").returncode == 0, "a passed check")


@pytest.mark.long
def test_a_rolling_update_and_a_drain_fail_no_send(kafka):
    before = kafka.servers()
    kafka.update()
    assert not set(kafka.servers().values()) & set(before.values())
    kafka.wait_until_whole("after the update")

    drained = kafka.controller()
    kafka.ctl("drain", drained.name)
    assert drained not in kafka.servers()
    assert_drain_is_blocked(kafka, others(kafka, drained)[0])
    kafka.ctl("undrain", drained.name)


@pytest.mark.long
def test_writes_continue_while_a_host_reaches_only_its_clients(kafka):
    isolated = kafka.controller()
    with kafka.dropping(isolated):
        # The producer refreshes its metadata twice meanwhile, and may get it from the isolated broker.
        kafka.wait_for_writes("during the partition", count=100)
        assert kafka.admits(isolated, BROKER_PORT, ("client", kafka.password()))
        assert kafka.node_command(isolated, "check").returncode == 1


@pytest.mark.long
def test_a_blackout_restarts_no_broker(kafka):
    before = kafka.servers()
    kafka.black_out(5)
    kafka.hosts.wait_healthy()
    kafka.wait_for_writes("after the blackout")
    kafka.wait_until_whole("after the blackout")
    assert kafka.servers() == before


@pytest.mark.long
def test_a_lagging_broker_is_not_healthy(kafka):
    before = kafka.servers()
    lagging, *in_sync = kafka.members
    # It still votes, sends heartbeats and serves clients, but cannot fetch.
    with kafka.dropping(lagging, f"tcp dport {BROKER_PORT}"):
        wait_until_only_ready(kafka, in_sync)
        reason = "this broker is not in sync for [23] of its partitions, such as numbers-[012]"
        print(wait_for(lambda: re.match(reason, kafka.node_command(lagging, "check").stderr), "the reason")[0])
        assert_drain_is_blocked(kafka, in_sync[0])
    kafka.wait_until_whole("after it has caught up")
    assert kafka.servers() == before


@pytest.mark.long
def test_two_brokers_start_with_a_new_password_while_the_third_is_down(kafka):
    down, *remaining = kafka.members
    kafka.ctl("drain", down.name)
    kafka.wait_for_writes("with two brokers")
    kafka.ctl("service", "stop", "kafka")
    assert not kafka.servers()
    kafka.hosts.run("--yes", "secret", "set", "kafka-broker-password", input="another-password")
    kafka.ctl("service", "start", "kafka", "--detach")
    wait_until_only_ready(kafka, remaining)
    kafka.wait_for_writes("after the start")
    kafka.ctl("undrain", down.name)


@pytest.mark.long
def test_a_broker_without_its_disk_waits_to_be_formatted(kafka):
    host, voters = kafka.members[1], kafka.voters()
    storage = host.dir / "var-lib/muster-kafka"
    host.kill()
    shutil.rmtree(storage)
    host.start()
    wait_for(lambda: "waiting for /var/lib" in kafka.ctl("service", "logs", "kafka/1", "--tail", "1"), "the message")
    wait_until_only_ready(kafka, others(kafka, host))
    assert "is not formatted" in kafka.node_command(host, "check").stderr
    assert "already runs a controller" in kafka.node_command(host, "create").stderr
    assert_drain_is_blocked(kafka, kafka.members[0])
    assert host not in kafka.servers() and not list(storage.iterdir())
    assert kafka.voters() == voters

    kafka.follow_manual("## Replace a broker")
    assert_is_replaced(kafka, voters)


# This case comes last, because it removes a node.
@pytest.mark.long
def test_a_lost_host_is_replaced_by_a_spare(kafka):
    [spare] = set(kafka.hosts.nodes) - set(kafka.members)
    voters = kafka.voters()
    lost = kafka.members[1]
    lost.kill()
    wait_for(lambda: node_states(kafka)[lost.name] == "lost", "the loss of the host")
    kafka.ctl("node", "remove", lost.name, "--host-is-off")
    kafka.ctl("node", "label", spare.name, "kafka=yes")
    kafka.ctl("move", "kafka/1", "--to", spare.name, "--detach")
    kafka.members[1] = spare
    kafka.follow_manual("## Replace a broker")
    assert_is_replaced(kafka, voters)


def assert_is_replaced(kafka, old_voters):
    """Node 1 votes with a new directory ID, has all records, and forms a majority with one other node."""
    new = kafka.members[1]
    identity = (new.dir / "var-lib/muster-kafka/data/meta.properties").read_text()
    voters = kafka.voters()
    assert voters[1] != old_voters[1] and f"directory.id={voters[1]}" in identity
    assert voters == old_voters | {1: voters[1]}
    assert "is already formatted" in kafka.node_command(new, "join").stdout
    # It then leads a partition, so the final read gets that partition's records from its copy.
    kafka.wait_until_whole("after the replacement")
    kafka.members[2].kill()
    kafka.wait_for_writes("with the new broker and one other")
