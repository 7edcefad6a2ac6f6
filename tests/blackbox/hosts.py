"""A cluster whose nodes are network namespaces on one bridge. It needs root, and does not change the machine's network.

The namespaces have no names: each exists while this process holds it open or a program runs in it.
"""

import contextlib
import ctypes
import os
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from cluster import Cluster, Node, environment, run
from support import BIN_DIR, background, kill_all, missing, require_tool

# Node nN has the addresses 10.0.0.N and fd00:1::N. The addresses 10.0.0.50 to 10.0.0.99 are free for virtual IPs.
MAX_NODES = 49
CLIENT_NUMBER = 200
CLIENT_IP = f"10.0.0.{CLIENT_NUMBER}"
VIRTUAL_IP = "10.0.0.50"

_CLONE_NEWNET = 0x40000000
_OWN_NAMESPACE = "/proc/thread-self/ns/net"
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


@contextlib.contextmanager
def _restoring_namespace() -> Iterator[None]:
    with open(_OWN_NAMESPACE, "rb") as original:
        try:
            yield
        finally:
            _check(_libc.setns(original.fileno(), _CLONE_NEWNET))


@contextlib.contextmanager
def entered(path: str) -> Iterator[None]:
    """Moves the calling thread into the network namespace with this path."""
    with _restoring_namespace(), open(path, "rb") as namespace:
        _check(_libc.setns(namespace.fileno(), _CLONE_NEWNET))
        yield


def require_namespaces() -> None:
    """Skips the test unless this process can create network namespaces."""
    require_tool("ip")
    require_tool("nsenter")
    try:
        Namespace().close()
    except PermissionError:
        missing("network namespaces need root")


class Namespace:
    """A new network namespace."""

    def __init__(self) -> None:
        with _restoring_namespace():
            _check(_libc.unshare(_CLONE_NEWNET))
            self._descriptor = os.open(_OWN_NAMESPACE, os.O_RDONLY)
        self.path = f"/proc/{os.getpid()}/fd/{self._descriptor}"

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Moves the calling thread into the namespace. Sockets, threads and programs that it creates stay there."""
        with _restoring_namespace():
            _check(_libc.setns(self._descriptor, _CLONE_NEWNET))
            yield

    def command(self, *command: str | Path) -> list[str]:
        """Returns a command line that runs a program in the namespace."""
        return ["nsenter", f"--net={self.path}", *map(str, command)]

    def run(self, *command: str | Path, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a program to its end."""
        return run(*self.command(*command), input=input, check=check)

    def ip(self, *lines: str) -> None:
        """Runs commands of `ip`."""
        self.run("ip", "-batch", "-", input="".join(f"{line}\n" for line in lines))

    def background(
        self, command: Sequence[str | Path], log: Path, **options: Any
    ) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        """Runs a program with its output in `log`, and kills it and its descendants on exit."""
        return background(self.command(*command), log, **{"env": environment(), **options})

    def connect(self, host: str, port: int, timeout: float = 10) -> socket.socket:
        """Opens a TCP connection from the namespace."""
        with self.entered():
            return socket.create_connection((host, port), timeout)

    def pids(self) -> list[int]:
        """Returns the other processes in the namespace."""
        own = os.fstat(self._descriptor)
        found = []
        for name in os.listdir("/proc"):
            with contextlib.suppress(OSError):
                if name.isdigit() and os.path.samestat(os.stat(f"/proc/{name}/ns/net"), own):
                    found.append(int(name))
        return [pid for pid in found if pid != os.getpid()]

    def close(self) -> None:
        """Kills the programs in the namespace, and releases it."""
        while pids := self.pids():
            kill_all(pids)
        os.close(self._descriptor)


class Host(Node):
    """A node with its own network namespace, in which every port is free except 7420 and 7421."""

    cluster: "Hosts"
    # Replaced when the host is killed.
    namespace: Namespace

    def __init__(self, cluster: "Hosts", number: int) -> None:
        super().__init__(cluster, f"n{number}", f"10.0.0.{number}")
        self.number = number
        self.ipv6 = f"fd00:1::{number}"
        self.address = f"{self.ip}:7420"
        self.http_address = f"{self.ip}:7421"
        self.spare_address = f"{self.ip}:7422"
        self.is_cut = False
        self.is_frozen = False
        self._is_off = False

    def run(self, *command: str | Path, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.namespace.run(*command, input=input, check=check)

    def write_config(self, extra: str = "") -> None:
        """Also selects the HAProxy of MUSTER_TEST_HAPROXY, unless the test names a program."""
        if (program := os.environ.get("MUSTER_TEST_HAPROXY")) and "\nprogram =" not in extra:
            extra += "" if "[ingress]" in extra else "\n[ingress]"
            extra = extra.replace("[ingress]", f'[ingress]\nprogram = "{program}"')
        super().write_config(extra)

    def get(self, path: str) -> str:
        with self.namespace.entered():
            return super().get(path)

    def start(self, wait: bool = True) -> None:
        if self._is_off:
            self._is_off = False
            self.heal()
        with self.namespace.entered():
            super().start(wait=False)
        if wait:
            self.wait_ready()

    def kill(self) -> None:
        """Simulates a power failure: peers get no resets, and the host loses its sockets and virtual IPs."""
        if self._is_off or not hasattr(self, "namespace"):
            return
        self.cut()
        super().kill()
        self._is_off, self.is_frozen = True, False
        self.cluster.switch.ip(f"link delete {self.name}")
        old, self.namespace = self.namespace, Namespace()
        old.close()
        self.cluster.attach(self.namespace, self.name, self.number)

    def cut(self) -> None:
        """Blocks all traffic to and from the host. Its programs keep running."""
        self.cluster.switch.ip(f"link set {self.name} down")
        self.is_cut = True

    def heal(self) -> None:
        """Reverses `cut`."""
        self.cluster.switch.ip(f"link set {self.name} up")
        self.is_cut = False

    def freeze(self) -> None:
        super().freeze()
        self.is_frozen = True

    def thaw(self) -> None:
        super().thaw()
        self.is_frozen = False


class Hosts(Cluster):
    """A `Cluster` of `Host`s, and the namespace `client` on the same network. Several can run at once.

    `zones` lists the zone of each node. By default, `musterctl` uses the Unix socket of the first host that is running
    and connected; with `context=`, it connects from the client's namespace.
    """

    nodes: Sequence[Host]
    switch: Namespace
    client: Namespace

    def __init__(
        self,
        nodes: int = 3,
        *,
        profile: str = "cloud",
        name: str = "test",
        config: str | Callable[[Node], str] = "",
        node_settings: Callable[[Node], str] = lambda node: "",
        zones: Sequence[str] = (),
        bin_dir: Path = BIN_DIR,
    ) -> None:
        assert nodes <= MAX_NODES, f"at most {MAX_NODES} hosts are supported"
        require_namespaces()
        super().__init__(0, profile=profile, name=name, config=config, node_settings=node_settings, bin_dir=bin_dir)
        self.nodes = [Host(self, number) for number in range(1, nodes + 1)]
        for host, zone in zip(self.nodes, zones, strict=False):
            host.zone = zone

    def _create_network(self) -> None:
        self.switch = self._cleanup.enter_context(contextlib.closing(Namespace()))
        self.switch.ip("link add sw0 type bridge forward_delay 0 mcast_snooping 0", "link set sw0 up")
        self.client = self._cleanup.enter_context(contextlib.closing(Namespace()))
        self.attach(self.client, "client", CLIENT_NUMBER)
        self.switch.ip("link set client up")
        for host in self.nodes:
            host.namespace = Namespace()
            self._cleanup.callback(lambda host: host.namespace.close(), host)
            self.attach(host.namespace, host.name, host.number)
            host.heal()

    def attach(self, namespace: Namespace, link: str, number: int) -> None:
        """Gives a namespace an `eth0` with its addresses. The bridge's end of the link remains down."""
        peer = f"name eth0 address 02:00:00:00:00:{number:02x} netns {namespace.path}"
        self.switch.ip(f"link add {link} type veth peer {peer}", f"link set {link} master sw0")
        ipv6 = [f"address add fd00:1::{number}/64 dev eth0 nodad"] if Path("/proc/net/if_inet6").exists() else []
        namespace.ip("link set lo up", f"address add 10.0.0.{number}/24 dev eth0", *ipv6, "link set eth0 up")

    def node(self, name: str) -> Host:
        return {host.name: host for host in self.nodes}[name]

    def command(self, *arguments: str | Path, context: Path | None = None, node: Node | None = None) -> list[str]:
        if context and not node:
            return self.client.command(*super().command(*arguments, context=context))
        usable = (host for host in self.nodes if host.agent_pid() and not host.is_cut and not host.is_frozen)
        return super().command(*arguments, node=node or next(usable, self.nodes[0]))
