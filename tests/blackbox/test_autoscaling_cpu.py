"""Tests that an agent without capabilities measures CPU usage with cgroups, without them, and in a container."""

import contextlib
import ctypes
import json
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import Cluster, environment, run, service_file
from support import background, binary, missing, require_tool, wait_for
from test_autoscaling import BURNER, metrics, scale

CLONE_NEWNS = 0x20000
IMAGE = "localhost/burner:1"
# The default limits may exceed the machine's, and locks in shared memory would be shared with other tests.
PODMAN_SETTINGS = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=16384:16384"]
[engine]
lock_type = "file"
runtime = "runc"
"""
SERVICE_KEYS = "count = 1\n[service.resources]\ncpu_millis = 10\n" + scale('metric = "cpu"', 100, maximum=1)


def with_private_mounts(test):
    """Runs `test` in a thread that has its own mount namespace, which its child processes inherit."""

    def isolated():
        if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
            missing("mount namespaces need root")
        run("mount", "--make-rprivate", "/")
        test()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(isolated).result()


def check_measurement(service: str, switch: Path):
    """The load of the service `burner` must follow the existence of `switch`."""
    with Cluster(nodes=1) as cluster:
        [node] = cluster.nodes
        node.kill_agent()
        # The restrictions of muster.service that affect /proc and cgroups.
        sandbox = 'mount -t proc -o hidepid=2 proc /proc && exec setpriv --bounding-set -all --no-new-privs "$@"'
        agent = ["unshare", "-m", "sh", "-c", sandbox, "sh", binary("muster"), "agent", "--config", node.config]
        with background(agent, node.log, env=environment()):
            node.wait_ready()
            cluster.apply(service)
            switch.touch()
            wait_for(lambda: metrics(node, "burner").get("load", 0) > 150, "a high load")
            switch.unlink()
            wait_for(lambda: metrics(node, "burner").get("load", 100) < 100, "a low load")
            cluster.ctl("service", "remove", "burner")


@pytest.mark.parametrize("has_cgroups", [True, False])
def test_a_process_is_measured(has_cgroups, tmp_path):
    program, switch = tmp_path / "burner.py", tmp_path / "burn"
    program.write_text(BURNER)

    def test():
        if not has_cgroups:
            run("umount", "--all", "--lazy", "--types", "cgroup,cgroup2")
        script = f"exec {sys.executable} -IS {program} {switch}"
        check_measurement(service_file("burner", mode="replicated", script=script, extra=SERVICE_KEYS), switch)

    with_private_mounts(test)


@contextlib.contextmanager
def podman_with_busybox(directory: Path):
    run("mount", "--make-shared", "-t", "tmpfs", "none", "/run")
    Path("/run/podman").mkdir()
    (directory / "image/bin").mkdir(parents=True)
    shutil.copy(require_tool("busybox"), directory / "image/bin/busybox")
    for library in ("lib", "lib64"):
        (directory / "image" / library).symlink_to(f"usr/{library}")
    run("tar", "-C", directory / "image", "-cf", directory / "image.tar", ".")
    (directory / "containers.conf").write_text(PODMAN_SETTINGS)
    podman = ["env", f"CONTAINERS_CONF={directory}/containers.conf", require_tool("podman")]
    podman += ["--root", directory / "root", "--storage-driver", "vfs", "--network-config-dir", directory / "networks"]
    run(*podman, "import", directory / "image.tar", IMAGE)
    with background([*podman, "system", "service", "--time", "0"], directory / "podman.log"):
        wait_for(Path("/run/podman/podman.sock").exists, "podman's socket")
        yield


@pytest.mark.long
def test_a_container_is_measured(tmp_path):
    (tmp_path / "shared").mkdir()
    burn = "(i=0; while [ $i -lt 20000 ]; do i=$((i + 1)); done)"
    command = ["/bin/busybox", "sh", "-c", f"while /bin/busybox sleep 0.2; do [ -e /shared/burn ] && {burn}; done"]
    service = (
        f'[[service]]\nname = "burner"\nmode = "replicated"\nstop_timeout = "1s"\n{SERVICE_KEYS}\n'
        f'[[service.task]]\nname = "main"\n[service.task.container]\nimage = "{IMAGE}"\nnetwork = "host"\n'
        f'command = {json.dumps(command)}\nvolumes = ["/usr:/usr:ro", "{tmp_path}/shared:/shared:ro"]\n'
    )

    def test():
        with podman_with_busybox(tmp_path):
            check_measurement(service, tmp_path / "shared/burn")

    with_private_mounts(test)
