"""The previous release stores and backs up each kind of data. After an upgrade, the data fails over and is restored.

Three guests with all four services would overload two cores, so they are divided among three cases.
"""

import contextlib
import shlex
import time
from datetime import UTC, datetime

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import packages
from client import Client
from installation import CLOCK_SKEW, PAUSE, REQUEST_TIMEOUT, Requests, get, measured, passed, sql
from ledger import Ledger, service_file
from machines import HARNESS_IP, NAMESPACE, Guest, in_parallel, wait_for
from remote import STEP_LIMIT, admit, operate, wait_for_tested_backups
from s3_store import S3Store
from shop import DATABASE, deploy_shop, inserting, read_page
from ssh_hosts import Operator

# The clients use this guest, which never fails.
FRONT = Guest(1)
REDIS_PORT = 16379
REDIS_PASSWORD = "password-of-redis"
DIARY_PORT = 8090
FLUSH_SECONDS = 5
DIARY = f"""
services:
  writer:
    image: localhost/busybox
    command: [sh, -c, "while true; do date +%s >> /data/index.html; sync /data/index.html; sleep 5; done"]
    volumes: ["pages:/data"]
    restart: always
  web:
    image: localhost/busybox
    command: [httpd, -f, -p, "80", -h, /www]
    ports: ["{DIARY_PORT}:80"]
    volumes: ["pages:/www:ro"]
    restart: always
volumes:
  pages:
"""
# Each start of a program is slow in these guests, so Podman keeps running, and its network has few firewall rules.
# The kernel has no NAT in nftables, and BusyBox is linked statically.
PREPARE_PODMAN = """
for name in iptables ip6tables; do update-alternatives --set $name /usr/sbin/$name-legacy; done
python3 - /etc/cni/net.d/*.conflist <<'END'
import json, sys
network = json.load(open(sys.argv[1]))
bridge, portmap, *_ = network["plugins"]
json.dump({**network, "plugins": [{**bridge, "ipMasq": False}, portmap]}, open(sys.argv[1], "w"))
END
sed -i 's/system service$/& --time=0/' /lib/systemd/system/podman.service; systemctl daemon-reload
cd $(mktemp -d); chmod 755 .; mkdir bin; cp /bin/busybox bin
for name in date httpd sh sleep sync; do ln -s busybox bin/$name; done
tar -c . | podman import -q -c 'ENV PATH=/bin' - localhost/busybox
systemctl enable --now podman.socket; sync
"""


class Postgres:
    """A database that is scaled from one instance, and a web server with a route."""

    name = "db"
    planned_move = ("service", "switchover")

    @staticmethod
    def file(count):
        """Leaves `confirmed_by` to Muster."""
        return DATABASE.replace("count = 3\nconfirmed_by = 1", f"count = {count}")

    def deploy(self, cluster):
        deploy_shop(cluster, self.file(1))
        cluster.run("service", "scale", self.name, "3")

    def start_clients(self, stack):
        self.writes = stack.enter_context(inserting([FRONT]))
        return {"PostgreSQL": self.writes, "route": stack.enter_context(Requests([FRONT], read_page))}

    def acknowledged(self):
        return self.writes.times.copy()

    def stored(self, _):
        return set(map(int, sql(FRONT, "SELECT number FROM writes")))


class Redis:
    """The previous release's example, with a published port."""

    name = "sessions"
    planned_move = ("service", "switchover")

    def deploy(self, cluster):
        example = packages.old_file("deploy/examples/redis-replicated.toml")
        port = f'\n[[service.port]]\nname = "redis"\nport = 6379\npublish = {REDIS_PORT}\n'
        # At its usual rate, this command alone would take a third of a guest's CPU time.
        position = '["/usr/lib/muster/roles/redis", "position"]'
        delayed = '["/bin/sh", "-c", "sleep 2; exec /usr/lib/muster/roles/redis position"]'
        cluster.run("secret", "create", "redis-password", input=REDIS_PASSWORD)
        cluster.apply(example.replace(position, delayed) + port)

    @staticmethod
    @contextlib.contextmanager
    def connect():
        options = {"password": REDIS_PASSWORD, "socket_timeout": REQUEST_TIMEOUT, "retry": Retry(NoBackoff(), 0)}
        try:
            with redis.Redis(FRONT.ip, REDIS_PORT, **options) as connection:
                yield connection
        except redis.RedisError as error:
            raise ConnectionError(error) from error

    def start_clients(self, stack):
        def add(_, number):
            with self.connect() as connection:
                connection.sadd("sessions", number)
                assert connection.wait(1, 1000 * REQUEST_TIMEOUT // 2) >= 1, "no standby has confirmed the write"

        self.writes = stack.enter_context(Requests([FRONT], add))
        return {"Redis": self.writes}

    def acknowledged(self):
        return self.writes.times.copy()

    def stored(self, _):
        with self.connect() as connection:
            return set(map(int, connection.smembers("sessions")))


class Files:
    """The service `ledger`."""

    name = "ledger"
    planned_move = ("move",)

    def deploy(self, cluster):
        cluster.apply(service_file())
        self.client = Client(cluster.guests, interval=PAUSE)

    def start_clients(self, stack):
        def is_writing(*_):
            start = time.monotonic()
            wait_for(lambda: self.client.since(start), "a write", REQUEST_TIMEOUT)
            assert not self.client.errors

        stack.enter_context(self.client)
        return {"volume": stack.enter_context(Requests([FRONT], is_writing))}

    def acknowledged(self):
        offset = time.time() - time.monotonic()
        return {each: each.time + offset for each in self.client.acknowledged.copy()}

    def stored(self, cluster):
        acknowledged = set(self.client.acknowledged.copy())
        return acknowledged - set(self.client.missing(Ledger(cluster).hosts()[0]))


class Diary:
    """A Compose project that the previous release has imported. Its page has the times at which it was written."""

    name = "diary"
    planned_move = ("move",)

    def deploy(self, cluster):
        in_parallel(lambda guest: guest.run(PREPARE_PODMAN), cluster.guests[1:])
        FRONT.write("/srv/diary/compose.yaml", DIARY)
        imported = FRONT.run("musterctl service import /srv/diary/compose.yaml --replicate 64MiB")
        cluster.apply(imported.replace('mode = "exclusive"', 'mode = "exclusive"\nplacement.require = ["node != h1"]'))

    def start_clients(self, stack):
        def read(*_):
            # The writer flushes each line before it writes the next one.
            self.flushed.update(sorted(self.stored(None))[:-1])

        self.flushed = set()
        return {"Compose project": stack.enter_context(Requests([FRONT], read))}

    def acknowledged(self):
        # A line has whole seconds, and is flushed some time after them.
        return {line: line + FLUSH_SECONDS for line in self.flushed.copy()}

    def stored(self, _):
        return set(map(int, get(FRONT, DIARY_PORT).split()))


class Load:
    """The clients of some services. They never retry."""

    def __init__(self, cluster, services, stack):
        self.cluster = cluster
        self.services = services
        self.clients = {kind: client for each in services for kind, client in each.start_clients(stack).items()}

    def wait_served(self):
        for client in self.clients.values():
            client.wait_successes([FRONT])

    def write_until(self, end):
        """Waits until each service has acknowledged a write after this time."""
        for service in self.services:
            wait_for(lambda service=service: max(service.acknowledged().values(), default=0) > end, service.name)

    @contextlib.contextmanager
    def step(self, name):
        """Prints the effect of a step on each client, and asserts that it loses no write. Yields the failures."""
        with measured(name, self.clients) as failures:
            yield failures
            self.wait_served()

        for service in self.services:
            acknowledged = set(service.acknowledged())
            assert not acknowledged - service.stored(self.cluster), service.name
            passed(f"{service.name} has all {len(acknowledged)} acknowledged writes")


def enable_backups(cluster, store):
    """Runs the installed `musterctl`, which takes and tests the first backups."""
    first = cluster.guests[0]
    first.write(str(store.ca_file), store.ca_file.read_text())
    key = [f"{name}={value}" for name, value in store.key.environment.items()]
    options = ["--yes", "--timeout", f"{STEP_LIMIT:g}s"]
    command = ["env", *key, "musterctl", *options, *store.enable_arguments("/root/kit")]
    first.run(shlex.join(command), timeout=STEP_LIMIT)


def crash_the_primaries(cluster, load):
    victim = cluster.guests[-1]
    for volumes in cluster.ctl("volume", "list")["volume_sets"]:
        victim = cluster.guest(max(copy["node"] for copy in volumes["copies"]))
    for service in load.services:
        cluster.run(*service.planned_move, service.name, "--to", victim.name)
    cluster.wait_healthy()
    load.wait_served()

    with load.step("the crash of the primaries' host"):
        victim.power_off()
        load.wait_served()
        victim.power_on()
        cluster.wait_healthy()


def restore(cluster, operator, service, backed_up, target):
    """Returns a service to `target`. It must have all writes up to `backed_up`, and none after `target`.

    PostgreSQL also replays its archive, and must have all writes up to `target`.
    """
    complete_until = target if isinstance(service, Postgres) else backed_up
    times = service.acknowledged()
    operate(operator, "service", "restore", service.name, "--to", datetime.fromtimestamp(target, UTC).isoformat())
    operate(operator, "service", "restore", service.name, "--finish")
    [stored] = wait_for(lambda: [service.stored(cluster)], "the restored data")

    earlier = {write for write, at in times.items() if at < complete_until - CLOCK_SKEW}
    # The first write that is acknowledged after the target may have been stored before it.
    _, *later = sorted((write for write, at in times.items() if at > target + CLOCK_SKEW), key=times.get)
    assert earlier
    assert later
    assert earlier <= stored
    assert not stored.intersection(later)
    passed(f"{service.name} has the {len(earlier)} earlier writes, and none of {len(later)} later ones")


@pytest.mark.parametrize("kinds", [[Postgres, Files], [Redis], [Diary]], ids=["postgres-and-files", "redis", "compose"])
def test_the_data_of_the_previous_release_is_upgraded_and_restored(cluster, tmp_path, kinds):
    services = [kind() for kind in kinds]
    package = packages.new_package(tmp_path)
    operator = Operator(tmp_path, NAMESPACE, "root")
    cluster.create(packages.old_package())
    admit(operator, cluster)
    for service in services:
        service.deploy(cluster)
        passed(f"the previous release runs {service.name}")

    with S3Store(HARNESS_IP, f"/run/netns/{NAMESPACE}") as store:
        with contextlib.ExitStack() as stack:
            load = Load(cluster, services, stack)
            load.write_until(time.time() + FLUSH_SECONDS)
            load.write_until(time.time() + FLUSH_SECONDS + CLOCK_SKEW)
            backed_up = time.time()
            enable_backups(cluster, store)
            cluster.wait_healthy()
            load.wait_served()
            target = time.time()
            passed("the previous release has taken backups")

            with load.step("the upgrade") as upgrade_failures:
                operate(operator, "setup", *(guest.ip for guest in cluster.guests), "--package", package, "--upgrade")
            crash_the_primaries(cluster, load)

        for service in services:
            restore(cluster, operator, service, backed_up, target)
        wait_for_tested_backups(operator, *(service.name for service in services))
        cluster.wait_healthy()
    # This comes last, so that such a run still prints all figures.
    assert not upgrade_failures
