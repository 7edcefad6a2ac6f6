"""The previous release is upgraded with the package under load, and then loses its agents, network and power."""

import time

import packages
from installation import OLD_MUSTERCTL, SQL_PORT, Requests, install, passed, sql
from ledger import Ledger, server_pid, service_file
from machines import Guest, in_parallel, wait_for
from shop import SECRETS, assert_no_row_is_lost, deploy_shop, inserting, read_page

AGENT_OUTAGE_SECONDS = 20
# Twice the lease of the profile `wan`.
BLACKOUT_SECONDS = 20
JOB = f"""
[[service]]
name = "tick"
mode = "job"
schedule = "* * * * *"
[[service.task]]
name = "insert"
[service.task.exec]
command = ["sh", "-c", '''psql -X -h 127.0.0.1 -p {SQL_PORT} -c "INSERT INTO runs VALUES ('$MUSTER_RUN')"''']
env = {{ PGUSER = "shop", PGDATABASE = "postgres", PGPASSWORD = {{ secret = "password" }} }}
"""


def deploy(cluster):
    deploy_shop(cluster)
    cluster.apply(JOB)
    wait_for_job(cluster)
    cluster.apply(service_file())


def wait_for_job(cluster):
    """Waits for a further run of the job, and asserts that no run has been executed twice."""

    def runs():
        return sql(cluster.guests[0], "SELECT run FROM runs")

    before = len(runs())
    wait_for(lambda: len(runs()) > before, "a run of the job")
    executed = runs()
    assert len(set(executed)) == len(executed), executed


def lasting_processes(guest):
    """Returns the IDs of the guard, of PostgreSQL's postmaster, and of any web server and ledger on the guest."""
    return guest.run(
        "systemctl show -p MainPID --value muster-guard; head -n1 /var/lib/postgresql/shop/postmaster.pid;"
        "pgrep --oldest --full '^busybox httpd' || true; pgrep --exact ledger-server || true"
    ).split()


def use_old_musterctl(cluster, secret):
    cluster.musterctl = OLD_MUSTERCTL
    try:
        assert {"db", "ledger", "tick", "web"} <= {each["name"] for each in cluster.ctl("status")["services"]}
        cluster.run("secret", "create", secret, input="value")
        assert {*SECRETS, secret} <= set(cluster.run("-o", "name", "secret", "list").stdout.split())
        cluster.apply(JOB)
        lists = ("node list", "volume list", "route list")
        for command in ("status", *lists, "events", "job history tick", "service logs db --tail 1"):
            cluster.run(*command.split())
    finally:
        cluster.musterctl = "musterctl"


def upgrade(cluster, package, writes, ledger):
    before = in_parallel(lasting_processes, cluster.guests)
    revision = cluster.ctl("status")["cluster"]["revision"]
    with Requests(cluster.guests, read_page) as pages:
        for guest in cluster.guests:
            config = guest.run("cat /etc/muster/agent.toml")
            output = install(guest, package)
            assert "muster: " not in output, output
            assert guest.run("cat /etc/muster/agent.toml") == config
            for unit in ("muster", "muster-guard"):
                guest.run(f"test /proc/$(systemctl show -p MainPID --value {unit})/exe -ef /usr/bin/muster")
            cluster.wait_healthy()
            writes.wait_successes(cluster.guests)
            pages.wait_successes(cluster.guests)
            ledger.wait_writes()
            passed(f"{guest} is upgraded")
        events = ("-o", "json", "events", "--since", str(revision))
        wait_for(lambda: "FeaturesRaised" in cluster.run(*events).stdout, "the new feature level")
        wait_for_job(cluster)
    assert in_parallel(lasting_processes, cluster.guests) == before
    assert not writes.failures + pages.failures
    assert not ledger.errors
    assert_no_row_is_lost(cluster, writes)
    runs = [entry["run"] for entry in cluster.ctl("job", "history", "tick")["history"] if entry["kind"] == "run"]
    assert all(run["state"] in ("queued", "running", "succeeded") for run in runs), runs
    passed(f"no process was replaced, and none of {len(writes.succeeded) + len(pages.succeeded)} requests failed")


def kill_all_agents(cluster, writes, ledger):
    has_moved = "journalctl -b -u muster | grep 'the voter process acknowledges heartbeats'"
    for guest in cluster.guests:
        wait_for(lambda guest=guest: guest.run(has_moved), f"the voter process of {guest}")
    before = in_parallel(lasting_processes, cluster.guests)
    # The stop keeps systemd from restarting the agent.
    kill = "systemctl kill --kill-whom=main --signal=KILL muster; systemctl stop muster"
    with Requests(cluster.guests, read_page) as pages:
        in_parallel(lambda guest: guest.run(kill), cluster.guests)
        end = time.monotonic() + AGENT_OUTAGE_SECONDS
        while time.monotonic() < end:
            writes.wait_successes(cluster.guests)
            pages.wait_successes(cluster.guests)
            ledger.wait_writes()
        in_parallel(lambda guest: guest.run("systemctl start muster"), cluster.guests)
        cluster.wait_healthy()
        writes.wait_successes(cluster.guests)
    assert in_parallel(lasting_processes, cluster.guests) == before
    assert not writes.failures + pages.failures
    assert not ledger.errors
    passed(f"no request failed in {AGENT_OUTAGE_SECONDS} s without agents")


def cut_the_network(cluster, writes, ledger):
    def primary():
        query = "SELECT pg_postmaster_start_time() WHERE NOT pg_is_in_recovery()"
        return wait_for(lambda: sql(cluster.guests[0], query), "the primary")

    before = primary(), in_parallel(server_pid, cluster.guests)
    for guest in cluster.guests:
        guest.cut()
    time.sleep(BLACKOUT_SECONDS)
    for guest in cluster.guests:
        guest.reconnect()
    cluster.wait_healthy()
    writes.wait_successes(cluster.guests)
    ledger.wait_writes()
    assert (primary(), in_parallel(server_pid, cluster.guests)) == before
    passed(f"the primary and the ledger kept their processes in {BLACKOUT_SECONDS} s without a network")


def restart(cluster, writes, ledger):
    """Replaces the inits of the previous release."""
    cluster.run("service", "restart", "db")
    cluster.run("service", "restart", "ledger")
    ledger.wait_writes()
    ledger.wait_redundant()
    cluster.wait_healthy()
    writes.wait_successes(cluster.guests)


def lose_power(cluster, writes, ledger):
    def wait_for_service(guests):
        ledger.wait_writes()
        writes.wait_successes(guests)
        for guest in guests:
            wait_for(lambda guest=guest: read_page(guest), f"the route on {guest}")

    for victims in (*([guest] for guest in cluster.guests), cluster.guests):
        in_parallel(Guest.power_off, victims)
        if survivors := [guest for guest in cluster.guests if guest not in victims]:
            wait_for_service(survivors)
        in_parallel(Guest.power_on, victims)
        wait_for_service(cluster.guests)
        ledger.wait_redundant()
        cluster.wait_healthy()
        ledger.assert_complete(ledger.hosts()[0])
        assert_no_row_is_lost(cluster, writes)
        passed(f"no write was lost with the power of {victims}")
    wait_for_job(cluster)


def test_the_previous_release_is_upgraded_and_loses_power(cluster, tmp_path):
    old, new = packages.old_package(), packages.new_package(tmp_path)
    passed("the packages are built")
    cluster.create(old)
    passed("the previous release is installed")
    deploy(cluster)
    with Ledger(cluster) as ledger, inserting(cluster.guests) as writes:
        cluster.wait_healthy()
        passed("the services run")
        upgrade(cluster, new, writes, ledger)
        kill_all_agents(cluster, writes, ledger)
        use_old_musterctl(cluster, "after-the-upgrade")
        passed("the old musterctl works")
        cut_the_network(cluster, writes, ledger)
        restart(cluster, writes, ledger)
        lose_power(cluster, writes, ledger)
    assert_no_row_is_lost(cluster, writes)
    passed(f"the database has all {len(writes.succeeded)} acknowledged rows")
