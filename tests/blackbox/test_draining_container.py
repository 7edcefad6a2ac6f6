"""Draining of a Podman container with a published port, by an agent that has the restrictions of its systemd unit."""

import contextlib
import ctypes
import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import environment, run
from hosts import Host, Hosts, require_namespaces
from support import binary, require_tool, wait_for

CLONE_NEWNS = 0x20000
# Podman's default limits may exceed the machine's, and its default locks are shared by the whole machine.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=16384:16384"]
[engine]
lock_type = "file"
runtime = "runc"
"""
SERVICE = """
[[service]]
name = "web"
mode = "replicated"
count = 1
stop_timeout = "1s"

[[service.port]]
name = "http"
port = 8080
drain = "{drain}"

[[service.task]]
name = "main"
[service.task.container]
image = "localhost/web:1"
pull = "never"
command = ["/busybox", "httpd", "-f", "-p", "80"]
ports = ["8080:80"]
"""
AUTOMATIC = """
[[service]]
name = "shop"
mode = "replicated"
count = 2
stop_timeout = "1s"
port = [{ name = "http", port = "auto", container_port = 80, drain = "2s" }]

[[service.task]]
name = "main"
container = { image = "localhost/web:1", pull = "never", command = ["/busybox", "httpd", "-f", "-p", "80"] }
health = { path = "/busybox", timeout = "5s" }
"""
# Podman sees no other hierarchy, so the machine's limits still apply to its containers.
ONLY_THIS_GROUP = """
mkdir /run/devices
mount --bind "$0" /run/devices
umount --lazy /sys/fs/cgroup
mount -t tmpfs none /sys/fs/cgroup
mkdir /sys/fs/cgroup/devices
mount --bind /run/devices /sys/fs/cgroup/devices
umount /run/devices
"""
# CapabilityBoundingSet= and ProtectProc=invisible.
RESTRICT = 'mount -t proc -o hidepid=invisible proc /proc && exec setpriv --bounding-set=-all --no-new-privs "$@"'


@pytest.fixture
def control_group() -> Iterator[Path | None]:
    """With cgroup v1, a new group in the `devices` hierarchy."""
    require_namespaces()
    if not Path("/sys/fs/cgroup/devices").is_dir():
        yield None
        return
    group = Path(f"/sys/fs/cgroup/devices/muster-test-{os.getpid()}")
    group.mkdir()
    yield group
    wait_for(lambda: run("find", group, "-depth", "-type", "d", "-delete"), "the control groups to be empty")


@contextlib.contextmanager
def podman(host: Host, directory: Path) -> Iterator[None]:
    """Runs Podman on a host, with an image that contains a static BusyBox."""
    (directory / "containers.conf").write_text(CONTAINERS_CONF)
    shutil.copy(require_tool("busybox"), directory)
    run("tar", "-C", directory, "-cf", directory / "image.tar", "busybox")
    command = ["env", f"CONTAINERS_CONF={directory}/containers.conf", require_tool("podman")]
    command += ["--root", "/run/podman/root", "--runroot", "/run/podman/run", "--storage-driver", "vfs"]
    host.run(*command, "import", directory / "image.tar", "localhost/web:1")
    service = [*command, "system", "service", "--time", "0", "unix:///run/podman/podman.sock"]
    with host.namespace.background(service, host.cluster.dir / "podman.log"):
        wait_for(Path("/run/podman/podman.sock").exists, "Podman's socket")
        yield


def drain_a_container(directory: Path, control_group: Path | None) -> None:
    """Runs in a thread of its own, whose private `/run` holds Podman's socket and storage."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0
    run("mount", "--make-rprivate", "/")
    run("mount", "--make-shared", "-t", "tmpfs", "none", "/run")
    if control_group:
        run("sh", "-ec", ONLY_THIS_GROUP, control_group)
    with Hosts(nodes=1) as hosts, podman(host := hosts.nodes[0], directory):
        host.kill_agent()
        agent = ["unshare", "--mount", "sh", "-c", RESTRICT, "sh", binary("muster"), "agent", "--config", host.config]
        with host.namespace.background(agent, host.log, env=environment()):
            host.wait_ready()

            def last_stop() -> str:
                events = [event["message"] for event in hosts.ctl_lines("events", "--service", "web")]
                return str([event for event in events if " stopped on n1" in event][-1])

            hosts.apply(SERVICE.format(drain="5s"))
            with wait_for(lambda: hosts.client.connect(host.ip, 8080), "the container"):
                hosts.run("service", "stop", "web")
            assert "timed out after 5s with 1 connection still open" in last_stop()

            hosts.apply(SERVICE.format(drain="1h"))
            hosts.run("service", "start", "web")
            hosts.run("service", "stop", "web")
            assert "draining" not in last_stop()

            hosts.apply(AUTOMATIC)
            [service] = hosts.ctl("service", "endpoints", "shop")["services"]
            ports = {endpoint["ports"]["http"] for endpoint in service["endpoints"]}
            assert len(ports) == 2
            with hosts.client.connect(host.ip, ports.pop()):
                hosts.run("service", "stop", "shop")
            stops = [event["message"] for event in hosts.ctl_lines("events", "--service", "shop")]
            assert sum("with 1 connection still open" in stop for stop in stops) == 1, stops


def test_the_connections_of_a_container_are_counted(tmp_path: Path, control_group: Path | None) -> None:
    for tool in ("podman", "runc", "busybox", "setpriv"):
        require_tool(tool)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(drain_a_container, tmp_path, control_group).result()
