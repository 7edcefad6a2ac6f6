"""An update keeps the old version until the new one has served, and a failed `apply` gives the current cause."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from hosts import Hosts
from load import Load
from routes import PLAIN, Connection, fetch, require_haproxy, routed_service
from support import wait_for

SERVER = f"{sys.executable} -m http.server"
AUTOMATIC_PORT = 'port = [{ name = "http", port = "auto" }]'


@pytest.fixture(scope="module")
def hosts():
    require_haproxy()
    with Hosts(nodes=3) as hosts:
        hosts.ctl("cluster", "set", "ingress.require=node == n1")
        yield hosts


def apply(hosts, text: str):
    return hosts.run("service", "apply", "-f", "-", "--timeout=120s", input=text, check=False)


def shell_service(name: str, script: str, keys: str = "", task: str = "") -> str:
    return (
        f'[[service]]\nname = "{name}"\nmode = "replicated"\n{keys}\n'
        f'[[service.task]]\nname = "main"\nexec.command = {json.dumps(["/bin/sh", "-c", script])}\n{task}\n'
    )


def site(hosts, name: str, port: int, version: str, **options) -> str:
    options["journal"] = hosts.dir / name
    return routed_service(name, f"{name}.test", port=port, certificate=PLAIN, version=version, **options)


def page(hosts, name: str) -> dict:
    return fetch(hosts, hosts.nodes[0].ip, f"{name}.test").json()


def visitors(hosts, name: str) -> Load:
    def connect(address: str) -> Connection:
        return Connection(address, f"{name}.test")

    return Load(hosts.nodes[0].ip, "/page", namespace=hosts.client, rate=5, timeout=3, connect=connect)


def problems(hosts, kind: str) -> dict[str, str]:
    found = hosts.ctl("check", check=False)["health"]
    return {each["service"]: each["message"] for each in found if each["kind"] == kind}


def test_a_minute_without_a_response_stops_an_update_or_fails_check(hosts):
    """The three sites share the minute."""

    def deaf(version: str, port: int) -> str:
        without_check = site(hosts, "deaf", 8082, version).partition("[service.task.health]")[0]
        return without_check.replace("--port=8082", f"--port={port}")

    hosts.apply(site(hosts, "hangs", 8081, "1") + deaf("1", 8082) + site(hosts, "silent", 8083, "1"))
    wait_for(lambda: page(hosts, "deaf"), "the site without a health check")
    (hosts.dir / "hangs.2").write_text("/page?seconds=600")
    (hosts.dir / "silent.1").write_text("/page?seconds=600")

    with visitors(hosts, "hangs") as load, visitors(hosts, "silent"), ThreadPoolExecutor() as pool:
        load.wait_for_successes()
        hung, refused = pool.map(lambda text: apply(hosts, text), [site(hosts, "hangs", 8081, "2"), deaf("2", 9082)])
        assert wait_for(lambda: problems(hosts, "route_failing"), "the problem").keys() == {"silent"}

    assert hung.returncode == 1 and "unanswered" in hung.stderr, hung
    assert refused.returncode == 1 and "accepted no connection" in refused.stderr, refused
    assert [page(hosts, name)["version"] for name in ("hangs", "deaf")] == ["1", "1"]
    hosts.run("service", "remove", "hangs", "deaf", "silent", "--yes")


def test_the_only_instance_keeps_its_visitors_while_its_check_fails(hosts):
    hosts.apply(site(hosts, "single", 8084, "1", mode="exclusive", check='path = "/ready"'))

    def instance() -> dict:
        [service] = [each for each in hosts.ctl("status")["services"] if each["name"] == "single"]
        return service["instances"][0]

    with visitors(hosts, "single") as load:
        (fault := hosts.dir / "single.1").write_text("/ready?status=503")
        wait_for(lambda: instance()["state"] == "unhealthy", "the failed check")
        since = time.monotonic()
        wait_for(lambda: sum(load.served_by(since=since).values()) > 10, "further responses")
        fault.unlink()
        wait_for(lambda: instance()["state"] == "running", "the check to pass")
    assert not load.failures and instance()["restarts"] == 0, load.summary()


@pytest.mark.smoke
def test_a_worker_and_a_job_keep_their_version_until_the_site_has_accepted_its_own(hosts):
    marks = hosts.dir / "marks"

    def stack(version: int, ending: str) -> str:
        follows = 'placement.after = ["shop"]\nupdate.min_healthy = "0s"'
        job = shell_service("mailer", f"echo job {version} >> {marks}", 'placement.after = ["shop"]')
        return (
            shell_service("queue", f"echo worker {version} >> {marks}; exec sleep 86400", follows)
            + job.replace("replicated", "job")
            + shell_service("shop", f"echo site {version}; {ending}", 'update.min_healthy = "3s"')
        )

    hosts.apply(stack(1, "exec sleep 86400"))
    done = apply(hosts, stack(2, "sleep 1; exit 1"))
    assert done.returncode == 1 and "rollout of shop is paused" in done.stderr, done
    assert problems(hosts, "rollout_paused").keys() >= {"shop", "queue", "mailer"}
    hosts.run("job", "run", "mailer", "--wait")

    hosts.run("service", "rollout", "revert", "shop", "queue")
    hosts.apply(stack(3, "exec sleep 86400"))
    hosts.run("job", "run", "mailer", "--wait")
    assert marks.read_text().splitlines() == ["worker 1", "job 1", "worker 3", "job 3"]


@pytest.mark.smoke
def test_a_failed_apply_names_the_listener_and_shows_the_check_but_no_earlier_error(hosts):
    def release(script: str, check: str = 'path = "/"'):
        keys = f'{AUTOMATIC_PORT}\nplacement.require = ["node == n2"]'
        task = f'health = {{ {check}, start_timeout = "4s" }}'
        return apply(hosts, shell_service("app", script, keys, task))

    assert release(f"exec {SERVER} $PORT").returncode == 0
    assert "| ImportError" in release("echo ImportError; exit 1").stderr

    said = release(f"exec {SERVER} --bind 127.0.0.1 3000 > /dev/null").stderr
    assert "listens only on 127.0.0.1:3000" in said and "ImportError" not in said, said

    said = release("exec sleep 86400", 'exec = ["/bin/sh", "-c", "echo no such table > /dev/stderr; exit 1"]').stderr
    assert "[health check] no such table" in said, said
    assert "no such table" not in hosts.run("status", check=False).stdout


def test_a_release_command_has_a_number_for_an_automatic_port(hosts):
    task = """
        release = ["/bin/sh", "-c", "test $(cat $MUSTER_FILES/port) = $PORT"]
        files = [{ path = "port", template = true, content = "{{ ports.http }}" }]
    """
    hosts.apply(shell_service("forge", "exec sleep 86400", AUTOMATIC_PORT, task))
