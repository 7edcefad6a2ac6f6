"""Hosts on one machine: each a network namespace on one bridge, and PID, mount and UTS namespaces while it is on.

The bridge is in a namespace of its own without a way out: nothing that runs here reaches any other host.
"""
import fcntl
import os
import shutil
import subprocess
import sys
import time
from typing import Callable, Dict, Optional, TypeVar

HERE = os.path.dirname(os.path.abspath(__file__))
WORK = os.path.join(HERE, "..", "..", "target", "peers")
NETWORK = "10.77.0."

T = TypeVar("T")


class Failed(Exception):
    """A command that failed, or something that did not come about in time."""


def now() -> int:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC)


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def run(*command: object, check: bool = True) -> str:
    """The output of a command, its errors included."""
    done = subprocess.run([str(word) for word in command], text=True, stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    if check and done.returncode:
        raise Failed(f"{' '.join(map(str, command))}: status {done.returncode}: {done.stdout.strip()}")
    return done.stdout


def wait(what: str, test: Callable[[], Optional[T]], timeout_s: float = 120.0, every_s: float = 0.1) -> T:
    """The first answer that is true."""
    end = time.monotonic() + timeout_s
    while True:
        answer = test()
        if answer:
            return answer
        if time.monotonic() > end:
            raise Failed(f"not within {timeout_s:.0f} s: {what}")
        time.sleep(every_s)


class Lab:
    """`with Lab() as lab:` three hosts, 1 to 3, that are off. Labs with different names and directories can run at once."""

    hosts = (1, 2, 3)

    def __init__(self, name: str = "peer", directory: str = WORK) -> None:
        self.name, self.switch = name, f"{name}-switch"
        self.dir = os.path.realpath(directory)
        self.tick = os.path.join(self.dir, "tick")
        self.ticks = os.path.join(self.dir, "log", "ticks")
        self.power: Dict[int, "subprocess.Popen[bytes]"] = {}  # host -> the process whose end is a power cut

    def __enter__(self) -> "Lab":
        os.makedirs(self.dir, exist_ok=True)
        self.lock = open(os.path.join(self.dir, "lock"), "w")
        try:
            fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failed("another run of this benchmark is under way") from None
        self.clean()
        os.makedirs(os.path.dirname(self.ticks))
        open(self.ticks, "w").close()
        run("gcc", "-O2", "-Wall", "-static", "-o", self.tick, os.path.join(HERE, "tick.c"))
        run("ip", "netns", "add", self.switch)
        run("ip", "-n", self.switch, "link", "add", "br0", "type", "bridge", "forward_delay", "0", "stp_state", "0")
        run("ip", "-n", self.switch, "link", "set", "br0", "up")
        for host in self.hosts:
            self.cable(host)
        return self

    def __exit__(self, *_: object) -> None:
        for host in list(self.power):
            self.off(host)
        self.clean()
        self.lock.close()

    def clean(self) -> None:
        """What this run leaves, or one that was killed left; its processes ended with it."""
        for namespace in [self.switch, *map(self.namespace, self.hosts)]:
            run("ip", "netns", "del", namespace, check=False)
        for name in os.listdir(self.dir):
            path = os.path.join(self.dir, name)
            if os.path.isdir(path):
                shutil.rmtree(path, ignore_errors=True)

    def namespace(self, host: int) -> str:
        return f"{self.name}-{host}"

    @staticmethod
    def address(host: int) -> str:
        return f"{NETWORK}{host}"

    def disk(self, host: int) -> str:
        """A directory that outlives a crash of the host."""
        path = os.path.join(self.dir, f"h{host}")
        os.makedirs(path, exist_ok=True)
        return path

    def cable(self, host: int) -> None:
        """A network for the host in which nothing of an earlier life is left."""
        name = self.namespace(host)
        run("ip", "-n", self.switch, "link", "del", f"port{host}", check=False)
        run("ip", "netns", "del", name, check=False)
        run("ip", "netns", "add", name)
        run("ip", "-n", name, "link", "set", "lo", "up")
        run("ip", "-n", self.switch, "link", "add", f"port{host}", "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "-n", self.switch, "link", "set", f"port{host}", "master", "br0", "up")
        run("ip", "-n", name, "addr", "add", f"{self.address(host)}/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "eth0", "up")

    def on(self, host: int, script: str) -> None:
        """Boots a host: its process 1 is a shell that runs the script."""
        with open(os.path.join(self.dir, "log", f"h{host}"), "a") as log:
            # `ip netns exec` would mount a /sys without control groups.
            self.power[host] = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net=/run/netns/{self.namespace(host)}",
                 "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--uts", "--ipc",
                 "bash", "-c", f"hostname h{host}\nmount -t tmpfs tmpfs /run\nmount -t tmpfs tmpfs /dev/shm\n"
                               f"{script}\nwhile :; do wait; sleep 1; done"],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def off(self, host: int) -> None:
        process = self.power.pop(host)
        process.kill()
        process.wait()

    def inside(self, host: int, *command: object) -> str:
        """The output of a command that runs on the host, whatever its status; some wait for ever for a cluster."""
        top = self.power[host].pid
        with open(f"/proc/{top}/task/{top}/children") as children:
            first = children.read().split()
        if not first:
            return ""
        return run("timeout", "10", "nsenter", "--target", first[0], "--mount", "--uts", "--ipc", "--net", "--pid", *command,
                   check=False)

    def crash(self, host: int) -> int:
        """Its link and all its processes at once; tells when."""
        at = now()
        run("ip", "-n", self.switch, "link", "set", f"port{host}", "down")
        self.off(host)
        return at

    def cut(self, host: int, cut: bool = True) -> int:
        """Nothing passes its port either way, or all does again; the host sees no change of its link. Tells when."""
        at = now()
        run("bridge", "-n", self.switch, "link", "set", "dev", f"port{host}", "state", 0 if cut else 3)
        return at
