"""Tests musterctl and curl through a real sshd, from a computer that cannot reach the agent's address."""

import json
import os
import re
import shutil
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import Cluster, environment, run, service_file
from ssh_hosts import Operator
from support import REPOSITORY, background, binary, missing, require_tool, wait_for

ACCOUNT = "muster-relay"
# Serves one connection on stdin, in the agent's network, with the host's own /etc, /run and musterctl.
SSHD = """set -e
mount -t overlay -o "lowerdir=$1/etc:/etc" overlay /etc
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/sshd
ln -s "$2" /run/muster
mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
touch /usr/local/bin/musterctl
mount --bind "$3" /usr/local/bin/musterctl
exec /usr/sbin/sshd -i -f /dev/null -h "$1/host_key" -E "$1/sshd.log" \\
    -oAuthorizedKeysFile=/etc/keys.%u -oStrictModes=no -oSetEnv=HOME=/run
"""
# The host 'off' never responds, and a login at 'slow' takes longer than 'status' waits for a response.
SSH_CONFIG = """HostKeyAlias server
KexAlgorithms curve25519-sha256
IdentitiesOnly yes
Host off
ProxyCommand sed d
Host slow
ProxyCommand sh -c 'sleep 3; exec {sshd}'
Host *
ProxyCommand {sshd}
"""


class Site:
    """A host with an agent and sshd. The names h1, h2 and slow lead to it."""

    def __init__(self, cluster, namespace):
        self.cluster, self.namespace, self.node = cluster, namespace, cluster.nodes[0]
        self.dir = cluster.dir / "host"
        (self.dir / "etc/muster").mkdir(parents=True)
        shutil.copy(self.node.config, self.dir / "etc/muster")
        account = f"{ACCOUNT}:*:64123:64123::/run:/bin/sh\n"
        (self.dir / "etc/passwd").write_text(Path("/etc/passwd").read_text() + account)
        (self.dir / "sshd").write_text(SSHD)
        run("chmod", "-R", "a+rX", self.dir / "etc")
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.dir / "host_key")

    def computer(self, name, account, options=None, trusts_host=True):
        """Returns a user's computer. With `options`, the account accepts its key."""
        home = self.cluster.dir / name
        home.mkdir()
        operator = Operator(home, self.namespace, account)
        # Without this directory, commands share no connection, and none outlives the test.
        (home / ".ssh").rmdir()
        enter = f"nsenter --net=/proc/{os.getpid()}/ns/net unshare --mount"
        sshd = f"{enter} sh {self.dir}/sshd {self.dir} {self.node.socket.parent} {binary('musterctl')}"
        with (home / "config").open("a") as config:
            config.write(SSH_CONFIG.format(sshd=sshd))
        if trusts_host:
            operator.trust("server", self.dir / "host_key.pub")
        if options is not None:
            keys = self.dir / f"etc/keys.{account}"
            with keys.open("a") as file:
                file.write(f"{options} {(home / 'key.pub').read_text()}")
            keys.chmod(0o644)
        return operator

    def beside(self, *command):
        """Returns a command line that runs a program in the network of the users' computers."""
        return ["nsenter", f"--net=/run/netns/{self.namespace}", *map(str, command)]

    def curl(self, *arguments):
        return run(*self.beside(require_tool("curl"), "-sS", "--noproxy", "*", *arguments)).stdout

    def has_audited(self, *words):
        records = self.cluster.run("audit").stdout.splitlines()
        return any(all(word in record for word in words) for record in records)


@pytest.fixture(scope="module")
def site():
    if os.geteuid() != 0:
        missing("sshd needs root")
    require_tool("/usr/sbin/sshd")
    namespace = f"muster-remote-{os.getpid()}"
    run("ip", "netns", "add", namespace)
    try:
        run("ip", "-n", namespace, "link", "set", "lo", "up")
        with Cluster(1) as cluster:
            cluster.apply(service_file("web", script="echo hello; exec sleep 86400"))
            cluster.apply(service_file("other"))
            yield Site(cluster, namespace)
    finally:
        run("ip", "netns", "delete", namespace)


@pytest.fixture(scope="module")
def admin(site):
    return site.computer("admin", "root", "")


def over(*hosts):
    return [f"--endpoint=ssh://{host}" for host in hosts]


def logins(operator, host):
    return operator.commands.read_text().count(f" -- {host} ")


def documented(pattern):
    return re.search(pattern, (REPOSITORY / "docs/how-to/remote-access.md").read_text(), re.MULTILINE)[1]


def test_commands_work_with_a_dead_first_host_and_a_slow_login(admin):
    target = over("off", "slow")

    def first_line(name, *arguments):
        log = admin.home / f"{name}.log"
        with background(admin.command(*target, "-o", "json", *arguments), log, env=environment()):
            return json.loads(wait_for(lambda: log.read_text().split("\n")[:-1], f"the output of {name}")[0])

    with ThreadPoolExecutor(5) as pool:
        status = pool.submit(admin.run, *target, "status")
        waited = pool.submit(admin.run, *target, "wait", "service/web", "--for", "running")
        executed = pool.submit(admin.run, *target, "service", "exec", "web", "--", "cat", input="echoed")
        top = pool.submit(first_line, "top", "top")
        logged = pool.submit(first_line, "logs", "service", "logs", "web", "--follow")
    assert "quorum 1/1" in status.result().stdout
    assert "running" in waited.result().stdout
    assert executed.result().stdout == "echoed"
    assert top.result()["unanswered"] is None
    assert "hello" in logged.result().values()

    typed = ["musterctl", *over("off", "h1"), "service", "show", "w"]
    variables = {"MUSTERCTL_COMPLETE": "bash", "_CLAP_COMPLETE_INDEX": str(len(typed) - 1)}
    wait_for(lambda: run(*admin.command("--", *typed), variables=variables).stdout == "web", "a completion")


def test_a_stream_continues_after_the_agent_has_restarted(site, admin):
    log = admin.home / "events.log"
    with background(admin.command(*over("h1"), "events", "--follow", "--since", "1h"), log, env=environment()):
        wait_for(lambda: "web" in log.read_text(), "the first events")
        site.node.kill_agent()
        try:
            error = admin.run(*over("h2"), "status", status=69).stderr
            assert "cannot connect to the agent at /run/muster/api.sock" in error
        finally:
            site.node.start()
        site.cluster.apply(service_file("later"))
        wait_for(lambda: "later" in log.read_text(), "the events after the restart")


@pytest.mark.parametrize(
    ("name", "options", "trusts_host", "said"),
    [
        ("unknown-key", None, True, "Permission denied (publickey"),
        ("unknown-host", "", False, "Host key verification failed"),
        ("cloud-image", 'command="echo Please login as debian; exit 142"', True, "status 142: Please login as debian"),
    ],
)
def test_a_refused_login_is_explained_and_not_repeated(site, name, options, trusts_host, said):
    operator = site.computer(name, "root", options, trusts_host)
    wait = ["wait", "cluster", "--for", "quorum"]
    error = operator.run(*over("h1", "h2"), *wait, status=77).stderr
    assert error.count(said) == 2 and "MU9017" in error
    assert (logins(operator, "h1"), logins(operator, "h2")) == (1, 1)


def test_a_context_does_not_reach_a_host_of_another_cluster(admin):
    context = admin.home / "context.toml"
    own = json.loads(admin.run(*over("h1"), "-o", "json", "status").stdout)["cluster"]["id"]
    context.write_text(f'endpoints = ["ssh://h1"]\ncluster = "{own}"\n')
    admin.run(f"--context={context}", "status")

    context.write_text(f'endpoints = ["ssh://h1"]\ncluster = "{"0" * 32}"\n')
    assert f"belongs to the cluster {own}" in admin.run(f"--context={context}", "status", status=77).stderr


def test_a_refusal_by_one_host_is_reported_and_not_repeated_while_another_is_awaited(admin):
    refusing = f"{ACCOUNT}@refusing"
    assert f"the login at ssh://{refusing} was not accepted" in admin.run(*over(refusing, "h1"), "status").stderr
    # The wait continues for the other endpoint, and gives the first a turn in each round.
    target = [*over(refusing), f"--endpoint=unix:{admin.home}/missing.sock"]
    admin.run(*target, "wait", "cluster", "--for", "quorum", "--timeout", "4s", status=124)
    assert logins(admin, refusing) == 2


def test_a_second_user_has_their_own_identity_and_role_without_root(site, admin):
    restriction = documented(r"""(restrict,command="musterctl[^"]*")""")
    bob = site.computer("bob", ACCOUNT, restriction)
    context = bob.home / "bob.toml"

    def create(role, *arguments):
        command = ["user", "create", "bob", "--role", role, "--out", context, "--yes", *arguments]
        return admin.run(*over("root@h1", "root@off"), *command).stderr

    def endpoints():
        return tomllib.loads(context.read_text())["endpoints"]

    # By default the context works wherever its creator's does.
    assert "--ssh-user" in create("viewer")
    assert endpoints() == [site.node.address, "ssh+tls://root@h1", "ssh+tls://root@off"]
    assert "bob" in admin.run("--context", context, "user", "whoami").stdout

    assert restriction in create("viewer", "--ssh-user", ACCOUNT)
    own = ["--context", context]
    bob.run(*own, "service", "stop", "other", status=77)
    wait_for(lambda: site.has_audited("refused", "user bob"), "the refusal in the audit trail")
    # The key leads neither to the socket nor to a shell.
    bob.run(*over("h1"), "user", "list", status=69)
    assert "uid=" not in run(*site.beside(bob.home / "ssh", "h1", "id"), check=False).stdout

    shutil.copy(context, bob.home / "old.toml")
    create("operator", "--ssh-user", ACCOUNT)
    bob.run("--context", bob.home / "old.toml", "node", "list", status=77)
    bob.run(*own, f"--endpoint=ssh+tls://{ACCOUNT}@h2", "cert", "renew")
    assert endpoints() == [f"ssh+tls://{ACCOUNT}@h1", f"ssh+tls://{ACCOUNT}@off"]
    bob.run(*own, "service", "annotate", "web", "owner=bob")
    wait_for(lambda: site.has_audited("user bob", "web"), "the change in the audit trail")

    # All requests of the dashboard share one login.
    log, before = bob.home / "ui.log", logins(bob, f"{ACCOUNT}@h1")
    with background(bob.command(*own, "-o", "json", "ui"), log, env=environment()):
        link = wait_for(lambda: json.loads(log.read_text().split("\n")[:-1][0]), "the link")
        assert (link["user"], link["role"]) == ("bob", "operator")
        origin, _, code = link["url"].partition("/#code=")
        token = json.loads(site.curl("--json", json.dumps({"code": code}), f"{origin}/login"))["token"]
        for path in ("v1/services", "ui/services"):
            assert "other" in site.curl("--fail", "-H", f"Authorization: Bearer {token}", f"{origin}/{path}")
    assert logins(bob, f"{ACCOUNT}@h1") == before + 1


def test_a_ci_job_uses_a_scoped_token_through_a_forwarded_port(site, admin):
    address = site.node.address
    restriction = documented(r"^(restrict,port-forwarding\S*)").replace("10.74.20.1:7420", address)
    job = site.computer("job", ACCOUNT, restriction)
    admin.run(*over("h1"), "user", "set", "ci", "--role", "operator")
    token = admin.run(*over("h1"), "user", "token", "create", "ci", "--service", "web", "--allow", "restart").stdout
    (job.home / "ca.pem").write_text(admin.run(*over("h1"), "cert", "ca").stdout)

    def restart(service):
        options = ["--cacert", job.home / "ca.pem", "-H", f"Authorization: Bearer {token.strip()}", "-X", "POST"]
        url = f"https://{address}/v1/services/{service}/restart"
        return site.curl(*options, "--connect-to", "::127.0.0.1:7420", "-o", "/dev/null", "-w", "%{http_code}", url)

    ssh = site.beside(job.home / "ssh")
    with background([*ssh, "-N", "-L", f"7420:{address}", "h1"], job.home / "ssh.log"):
        assert wait_for(lambda: restart("other"), "the forwarded port") == "403"
        assert restart("web") in ("200", "202")
    wait_for(lambda: site.has_audited("user ci (token", "web"), "the restart in the audit trail")
    assert "administratively prohibited" in run(*ssh, "-W", site.node.http_address, "h1", check=False).stderr
    listen = ["-N", "-oExitOnForwardFailure=yes", "-R", f"0:{address}", "h1"]
    assert "remote port forwarding failed" in run(*ssh, *listen, check=False).stderr
