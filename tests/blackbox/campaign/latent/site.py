"""Three hosts, each with its own programs, users and files, so that a fault can remove them from one host."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from cluster import environment
from hosts import CLIENT_NUMBER, Host, Hosts
from support import binary

HOSTS = 3
# The addresses of the second network, which carries only the virtual IP.
SUBNET = "10.0.1"

# Runs in the new mount namespace of a host. The copies of the user database let a fault edit it.
_BOOT = """
umask 022
for directory in /run /dev/shm "$LOCAL"; do mount -t tmpfs -o size=2g,nr_inodes=100k none "$directory"; done
chmod 755 /run "$LOCAL"
cd "$LOCAL"
mkdir bin etc
cp /etc/passwd /etc/group etc
echo latent:x:61000:61000::/:/bin/sh >>etc/passwd
printf 'latent:x:61000:\\nlatent-group:x:61001:\\n' >>etc/group
mount --bind etc/passwd /etc/passwd
mount --bind etc/group /etc/group
"""


class LatentHost(Host):
    """A host with private `/run`, `/etc/passwd`, `/etc/group` and `LatentSite.local`. It is started only once."""

    cluster: "LatentSite"

    def _with_variables(self, script: str, *arguments: str) -> list[str]:
        site = self.cluster
        variables = {"LOCAL": site.local, "SHARED": site.dir, "SWITCH": site.switch.path, "NODE": self.name}
        assignments = [f"{name}={value}" for name, value in {**variables, "IP": self.ip}.items()]
        return ["env", *assignments, "sh", "-ec", script, "sh", *arguments]

    def start(self, wait: bool = True) -> None:
        script = f'{_BOOT}\n{self.cluster.installation}\ncd /\nexec "$@"'
        agent = [binary("muster"), "agent", "--config", str(self.config), "--start-guard", "always"]
        boot = self._with_variables(script, *agent)
        command = self.namespace.command("unshare", "--mount", "--propagation", "private", "--ipc", *boot)
        with self.log.open("ab") as log:
            self._agent = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment())
        if wait:
            self.wait_ready()

    def shell(self, script: str) -> None:
        """Runs commands in the host's namespaces and in its directory `$LOCAL`."""
        mounts = f"/proc/{self.agent_pid()}/ns/mnt"
        assert not os.path.samefile(mounts, "/proc/thread-self/ns/mnt"), f"{self.name} has no mount namespace"
        self.run("nsenter", f"--mount={mounts}", *self._with_variables(f'cd "$LOCAL"\n{script}'))


class LatentSite(Hosts):
    """The cluster of one fault. Each host runs the commands in `installation` before its agent starts."""

    nodes: Sequence[LatentHost]

    def __init__(self) -> None:
        super().__init__(0, config=lambda _: self.settings)
        self.nodes = [LatentHost(self, number) for number in range(1, HOSTS + 1)]
        self.installation = ""
        # Further tables of `agent.toml`.
        self.settings = ""

    @property
    def local(self) -> Path:
        """The path at which each host has a file system of its own."""
        return self.dir / "local"

    def _create_network(self) -> None:
        self.dir.chmod(0o755)
        self.local.mkdir()
        super()._create_network()
        self.switch.ip("link add sw1 type bridge forward_delay 0", "link set sw1 up")
        ends = [(host.name, host.namespace, host.number) for host in self.nodes]
        for name, namespace, number in [*ends, ("client", self.client, CLIENT_NUMBER)]:
            link = f"{name}-eth1"
            self.switch.ip(
                f"link add {link} type veth peer name eth1 netns {namespace.path}", f"link set {link} master sw1 up"
            )
            namespace.ip(f"address add {SUBNET}.{number}/24 dev eth1", "link set eth1 up")

    def node(self, name: str) -> LatentHost:
        return {host.name: host for host in self.nodes}[name]
