"""Podman and Docker for one host of a test. They need root, and leave the machine's own engines and files alone."""

import contextlib
import ctypes
import json
import os
import re
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

from cluster import run
from hosts import Namespace, require_namespaces
from support import binary, missing, require_tool, wait_for

IMAGE = "localhost/test:1"
# Both engines accept a registry without TLS at this address of their network namespace.
REGISTRY = "127.0.0.1:5000"
SOCKETS = {"podman": "/run/podman/podman.sock", "docker": "/run/docker.sock"}

_CLONE_FS = 0x200
_CLONE_NEWNS = 0x20000
# Podman's default limits may exceed the machine's, and its default locks are shared by the whole machine.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=16384:16384"]
[engine]
lock_type = "file"
runtime = "runc"
[network]
network_config_dir = "/run/podman/networks"
"""
# The engines see no other hierarchy, so the machine's limits still apply to their containers.
_ONLY_THIS_GROUP = """
mkdir /run/devices
mount --bind "$0" /run/devices
umount --lazy /sys/fs/cgroup
mount -t tmpfs none /sys/fs/cgroup
mkdir /sys/fs/cgroup/devices
mount --bind /run/devices /sys/fs/cgroup/devices
umount /run/devices
"""
# Besides their data directories, the engines write to these.
_PRIVATE_DIRECTORIES = ("/etc/docker", "/opt/containerd", "/var/lib/cni", "/var/lib/containers")


def require_nested_pid_namespaces() -> None:
    """Skips the test unless the kernel supports `pid_namespace = "nested"`."""
    if tuple(map(int, os.uname().release.split("-")[0].split(".")[:2])) < (6, 11):
        missing("nested PID namespaces need Linux 6.11")


@contextlib.contextmanager
def private_mounts() -> Iterator[None]:
    """Gives the calling thread, and the programs that it starts, an empty `/run` for the engines' sockets."""
    require_namespaces()
    libc = ctypes.CDLL(None)
    group = Path(f"/sys/fs/cgroup/devices/muster-test-{threading.get_native_id()}")
    with contextlib.ExitStack() as stack:
        if is_v1 := group.parent.is_dir():
            group.mkdir()
            remove = ("find", group, "-depth", "-type", "d", "-delete")
            stack.callback(wait_for, lambda: run(*remove), "the control groups to be empty")
        original = stack.enter_context(open("/proc/thread-self/ns/mnt", "rb"))
        stack.callback(os.chdir, os.getcwd())
        assert libc.unshare(_CLONE_NEWNS) == 0

        @stack.callback
        def restore() -> None:
            assert libc.unshare(_CLONE_FS) == libc.setns(original.fileno(), _CLONE_NEWNS) == 0

        run("mount", "--make-rprivate", "/")
        for directory in ("/run", *_PRIVATE_DIRECTORIES):
            run("mount", "--mkdir", "--make-shared", "-t", "tmpfs", "none", directory)
        if is_v1:
            run("sh", "-ec", _ONLY_THIS_GROUP, group)
        yield


def root_file_system(directory: Path) -> Path:
    """Builds a tar file for `import`, with a static BusyBox and the users `root` and `app`."""
    root = directory / "image"
    for name in ("bin", "etc", "srv", "tmp"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    shutil.copy(require_tool("busybox"), root / "bin")
    for applet in set(run("busybox", "--list").stdout.split()) - {"busybox"}:
        (root / "bin" / applet).symlink_to("busybox")
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\napp:x:1000:1000::/srv:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\napp:x:1000:\n")
    run("tar", "-C", root, "-cf", directory / "image.tar", ".")
    return directory / "image.tar"


def _image_store() -> dict[str, object]:
    """Returns the settings for containerd's image store, the default of Docker 29, unless Docker is older than 28."""
    major = int(re.findall(r"\d+", run("dockerd", "--version").stdout)[0])
    return {"features": {"containerd-snapshotter": True}} if major >= 28 else {"storage-driver": "vfs"}


@contextlib.contextmanager
def engines(namespace: Namespace, directory: Path) -> Iterator[dict[str, list[str]]]:
    """Runs both engines with `IMAGE`, inside `private_mounts`. Yields the command line of each engine's client."""
    for tool in ("podman", "docker", "dockerd", "runc"):
        require_tool(tool)
    (directory / "containers.conf").write_text(CONTAINERS_CONF)
    (directory / "registries.conf").write_text(f'[[registry]]\nlocation = "{REGISTRY}"\ninsecure = true\n')
    runtimes = {"muster": {"path": binary("muster"), "runtimeArgs": ["container-runtime"]}}
    (directory / "daemon.json").write_text(json.dumps({"runtimes": runtimes} | _image_store()))
    podman = ["env", f"CONTAINERS_CONF={directory}/containers.conf", f"XDG_CONFIG_HOME={directory}/config"]
    podman += [f"CONTAINERS_REGISTRIES_CONF={directory}/registries.conf", f"HOME={directory}", "podman"]
    podman += ["--root", "/run/podman/root", "--runroot", "/run/podman/run", "--storage-driver", "vfs"]
    docker = ["docker", f"--config={directory}/docker", "--host", f"unix://{SOCKETS['docker']}"]
    clients = {"podman": podman, "docker": docker}
    dockerd = ["dockerd", f"--config-file={directory}/daemon.json", "--data-root=/run/docker-root", "--iptables=false"]
    dockerd += ["--default-ulimit=nofile=16384:16384"]
    image = root_file_system(directory)
    with namespace.background(dockerd, directory / "docker.log"):
        namespace.run(*podman, "import", image, IMAGE)
        service = [*podman, "system", "service", "--time", "0", f"unix://{SOCKETS['podman']}"]
        with namespace.background(service, directory / "podman.log"):
            wait_for(lambda: namespace.run(*clients["docker"], "import", image, IMAGE), "Docker")
            wait_for(Path(SOCKETS["podman"]).exists, "Podman's socket")
            yield clients
