"""From the operator's computer, the previous release is upgraded, backed up, rebooted, and rebuilt on new hosts."""

import contextlib
import time
from datetime import datetime

import packages
from client import Client
from installation import CLOCK_SKEW, PAUSE, Requests, get, longest_gap, measured, passed, sql
from ledger import Ledger, service_file
from machines import HARNESS_IP, NAMESPACE, Guest, in_parallel, wait_for
from remote import STEP_LIMIT, admit, backups, operate, wait_for_tested_backups
from s3_store import BUCKET, REGION, S3Store
from shop import DATABASE, GREETING, HOST, assert_no_row_is_lost, deploy_shop, inserting, lost_rows, primary_of
from ssh_hosts import Operator

# The clients use only the address of this object. It is a virtual IP, so they outlast the reboot of a host.
FRONT = Guest(50)
ADDRESS = f"""
[[service]]
name = "address"
task = [{{ name = "vip", vip.address = "{FRONT.ip}" }}]
"""
PGBACKREST = "pgbackrest --config=/etc/own-archive.conf --stanza=shop"
OWN_ARCHIVE = f"""
archive_command = "{PGBACKREST} archive-push %p"
restore_command = "{PGBACKREST} archive-get %f %p"
"""
# Seconds: the default `archive_timeout`, and the time after which an unarchived commit is a problem.
RECOVERY_POINT_LIMIT = 60 + 60
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


def read_route(guest, _=None):
    assert get(guest, 80, HOST) == GREETING
    return True


def deploy(cluster, store):
    settings = {
        "type": "s3",
        "path": "/own",
        "s3-endpoint": f"{store.ip}:{store.port}",
        "s3-uri-style": "path",
        "s3-bucket": BUCKET,
        "s3-region": REGION,
        "s3-key": store.key.id,
        "s3-key-secret": store.key.secret,
        "storage-ca-file": "/etc/own-archive.pem",
        "bundle": "y",
    }
    repository = "".join(f"repo1-{key}={value}\n" for key, value in settings.items())
    config = f"[global]\n{repository}compress-type=lz4\n[shop]\npg1-path=/var/lib/postgresql/shop\n"
    for guest in cluster.guests:
        guest.write("/etc/own-archive.pem", store.ca_file.read_text())
        guest.write("/etc/own-archive.conf", config)
    # `check` fails until the archive exists.
    pgbackrest = f"runuser -u postgres -- {PGBACKREST}"
    deploy_shop(cluster, DATABASE + OWN_ARCHIVE, on_primary=f"{pgbackrest} stanza-create")
    primary_of(cluster).run(f"{pgbackrest} backup --start-fast --archive-timeout=180")
    cluster.apply(ADDRESS + service_file())


class Load:
    """The clients of the route, the database and the volume."""

    def __init__(self, cluster, pages, rows, files):
        self.cluster, self.pages, self.rows, self.files = cluster, pages, rows, files

    def wait_served(self):
        Ledger(self.cluster).wait_redundant()
        self.cluster.wait_healthy()
        self.pages.wait_successes([FRONT])
        self.rows.wait_successes([FRONT])
        self.files.wait_writes()

    def lost_files(self):
        return self.files.missing(Ledger(self.cluster).hosts()[0])

    @contextlib.contextmanager
    def step(self, name):
        """Prints the effect of a step on each client, and asserts that it loses no write."""
        start = time.monotonic()
        with measured(name, {"route": self.pages, "database": self.rows}):
            yield
            self.wait_served()

        times = [each.time for each in self.files.since(start)]
        passed(f"volume: {len(times)} writes, longest gap {longest_gap([start, *times]):.1f} s")
        assert_no_row_is_lost(self.cluster, self.rows)
        assert not self.lost_files()
        assert not self.files.errors


def reboot_all(cluster):
    def reboot(guest):
        boot = guest.run(f"{BOOT_ID}; (sleep 1; systemctl reboot) &")
        wait_for(lambda: guest.run(BOOT_ID, timeout=5) != boot, f"the next boot of {guest}", STEP_LIMIT)
        wait_for(lambda: guest.run("systemctl is-active muster-handoff"), f"the end of the drain of {guest}")

    in_parallel(reboot, cluster.guests)
    for warning in (b"without its turn", b"without a drain"):
        assert not [guest for guest in cluster.guests if warning in guest.console.read_bytes()], warning


def test_the_previous_release_is_upgraded_backed_up_and_rebuilt(cluster, tmp_path):
    setup = ("setup", *(guest.ip for guest in cluster.guests), "--package", packages.new_package(tmp_path))
    operator, kit = Operator(tmp_path, NAMESPACE, "root"), tmp_path / "kit"
    cluster.create(packages.old_package())
    admit(operator, cluster)
    passed("the previous release is installed")
    with S3Store(HARNESS_IP, f"/run/netns/{NAMESPACE}") as store:
        operator.variables = store.key.environment
        deploy(cluster, store)
        files = Client(cluster.guests, interval=PAUSE)
        with Requests([FRONT], read_route) as pages, inserting([FRONT]) as rows, files:
            load = Load(cluster, pages, rows, files)
            load.wait_served()
            with load.step("the upgrade"):
                operate(operator, *setup, "--upgrade", "--with", "backup")
            upgrade_failures = pages.failures + rows.failures

            before_backup = time.monotonic()
            with load.step("enabling backups"):
                operate(operator, *store.enable_arguments(kit, "muster"))
                assert backups(operator)["db"]["condition"] == "external"
                operate(operator, "service", "apply", "-f", "-", input=DATABASE)
                wait_for_tested_backups(operator, "db", "ledger")
            route_failures = pages.failures.copy()

            with load.step("the reboot of all hosts"):
                reboot_all(cluster)
            wait_for_tested_backups(operator, "db", "ledger")
            promised = datetime.fromisoformat(backups(operator)["db"]["restorable"]["until"]).timestamp()
            in_parallel(Guest.power_off, cluster.guests)
            destroyed = time.time()

        cluster.boot()
        store.move(f"/run/netns/{NAMESPACE}")
        admit(operator, cluster)
        start = time.monotonic()
        operate(operator, *setup, "--network", "10.0.0.0/24", "--restore", kit)
        wait_for(lambda: read_route(FRONT), "the route")
        wait_for(lambda: sql(cluster.guests[0], "INSERT INTO writes VALUES (-1) RETURNING 1"), "a commit")
        passed(f"the rebuild took {time.monotonic() - start:.0f} s")

        lost = lost_rows(cluster, rows)
        oldest = min((rows.times[number] for number in lost), default=destroyed)
        passed(f"database: {len(lost)} of {len(rows.times)} rows lost, those of the last {destroyed - oldest:.0f} s")
        assert oldest >= max(promised - CLOCK_SKEW, destroyed - RECOVERY_POINT_LIMIT)
        Ledger(cluster).wait_redundant()
        [lost] = wait_for(lambda: [load.lost_files()], "the ledger")
        passed(f"volume: {len(lost)} of {len(files.acknowledged)} writes lost, those since its backup")
        assert all(each.time > before_backup for each in lost)
        wait_for_tested_backups(operator, "db", "ledger")
        cluster.wait_healthy()
    # This comes last, so that such a run still prints all figures.
    assert not upgrade_failures + route_failures
