"""The examples for etcd, MongoDB and RabbitMQ lose no acknowledged write in maintenance and failures."""

import contextlib

import pytest

from clustered_systems import SLOW, Etcd, MongoDb, RabbitMq, Writer, hosts_with_disks
from support import wait_for

pytestmark = pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")


@contextlib.contextmanager
def running(kind):
    with hosts_with_disks() as hosts, hosts.client.entered():
        system = kind(hosts)
        with system.logs_on_failure():
            # This is faster, and leaves the members less time to catch up.
            system.edit('min_healthy = "15s"', 'min_healthy = "1s"')
            system.deploy()
            yield system


def wait_until_whole(system, writer, situation):
    """Every index is ready on its original host, and nothing runs on the spare."""
    wait_for(lambda: system.ready() == system.members, f"all members {situation}", SLOW)
    wait_for(lambda: system.servers().keys() == set(system.members), f"three servers {situation}", SLOW)
    writer.wait_for_writes(situation)


def rolling_update(system, writer):
    before = system.servers()
    system.edit("limits = {", 'umask = "0027"\nlimits = {')
    system.ctl("service", "apply", "-f", system.file)
    assert not set(system.servers().values()) & set(before.values())


def two_drains_in_a_row(system, writer):
    first = system.leader()
    second, third = (host for host in system.members if host is not first)
    system.ctl("drain", first.name)
    remaining = system.servers()
    assert remaining.keys() == {second, third}

    blocked = system.hosts.run("--yes", "drain", second.name, "--while-moving", check=False)
    assert "min_ready" in blocked.stdout + blocked.stderr
    writer.wait_for_writes("during the blocked drain")
    assert system.servers() == remaining

    system.ctl("undrain", first.name)
    system.ctl("wait", f"node/{second.name}", "--for", "drained")
    assert set(system.ready()) == system.servers().keys() == {first, third}
    writer.wait_for_writes("after the second drain")
    system.ctl("undrain", second.name)


def crash_of_the_leader(system, writer):
    victim = system.leader()
    victim.kill()
    wait_for(lambda: victim not in system.ready(), "the loss of the host")
    # These take longer than the 5 s after which an unpinned instance is replaced.
    writer.wait_for_writes("without the leader", count=int(6 / Writer.PAUSE))
    assert system.servers().keys() == set(system.members) - {victim}
    victim.start()


def restart_of_all_hosts(system, writer):
    hosts = system.hosts
    for host in hosts.nodes:
        host.cut()
    for host in hosts.nodes:
        host.kill()
    for host in hosts.nodes:
        host.start(wait=False)
    hosts.wait_healthy()


def replacement(system, writer):
    old = system.members[1]
    [spare] = set(system.hosts.nodes) - set(system.members)
    system.ctl("move", f"{system.name}/1", "--to", spare.name, "--detach")
    wait_for(lambda: old not in system.servers(), "the old member to stop", SLOW)
    system.members[1] = spare
    writer.wait_for_writes("during the replacement")
    system.replace(1, old, spare)


def stop_and_start(system, writer):
    system.ctl("service", "stop", system.name)
    assert not system.servers()
    system.ctl("service", "start", system.name)


STEPS = [rolling_update, two_drains_in_a_row, crash_of_the_leader, restart_of_all_hosts]


def check_steps(system, steps):
    with Writer(system) as writer:
        writer.wait_for_writes("after the start")
        for step in steps:
            step(system, writer)
            wait_until_whole(system, writer, f"after {step.__name__}")
            print(f"{step.__name__}: {len(writer.acknowledged)} writes acknowledged")
    assert not set(writer.acknowledged) - system.read()
    assert not system.admits_without_credentials()


@pytest.mark.smoke
def test_etcd_loses_no_write():
    with running(Etcd) as etcd:
        check_steps(etcd, STEPS)


def test_mongodb_forms_its_replica_set():
    with running(MongoDb) as mongodb:
        assert "the replica set exists\nusers exist" in mongodb.ctl("job", "run", "mongodb-init", "--wait")
        check_steps(mongodb, [])


def test_rabbitmq_forms_its_cluster():
    with running(RabbitMq) as rabbitmq:
        check_steps(rabbitmq, [])


@pytest.mark.long
@pytest.mark.parametrize("kind", [Etcd, MongoDb, RabbitMq], ids=lambda kind: kind.name)
def test_an_example_loses_no_write(kind):
    with running(kind) as system:
        check_steps(system, [*STEPS, stop_and_start, replacement, crash_of_the_leader])
