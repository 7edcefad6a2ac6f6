"""The latent faults: one for each declared thing that the failover or the restore of a driver depends on."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from campaign.databases import PSQL
from campaign.latent.workloads import HTTP_PORT, VIRTUAL_IP
from engines import IMAGE, SOCKETS


@dataclass(frozen=True)
class Fault:
    """Shell commands that run on some hosts, in their own namespaces and in their directory `$LOCAL`."""

    # WORKLOAD:WORDS
    name: str
    script: str
    # A standby is any host other than the active one. While one of them is intact, a failover can succeed.
    on: Literal["standbys", "one standby", "active"] = "standbys"
    # After the script, the host's processes of this program in `$LOCAL` are killed.
    kills: str = ""
    # Why no probe can find it. The manual lists the same limits, in `docs/concepts/placement.md`.
    gap: str = ""


def _remove_account(database: str, name: str) -> str:
    """The file is rewritten in place, because it is mounted on the host's `/etc`."""
    return f"grep -v '^{name}:' etc/{database} >etc/new; cat etc/new >etc/{database}"


def _drop_connections(hook: str, port: int) -> str:
    """A firewall that keeps the established connections."""
    chain = f"add chain inet latent filter {{ type filter hook {hook} priority 0; }}"
    interface = "iifname" if hook == "input" else "oifname"
    rule = f'add rule inet latent filter {interface} != "lo" tcp dport {port} tcp flags & (syn | ack) == syn drop'
    return f"nft 'add table inet latent; {chain}; {rule}'"


def _sql(statement: str) -> str:
    return f'{PSQL} -XAtqw -v ON_ERROR_STOP=1 "host=$IP user=postgres dbname=postgres" -c "{statement}"'


def _present(certificate: str) -> str:
    replace = f'for name in certificate key; do cat "$SHARED/{certificate}.pem" >etc/$name.pem; done'
    return f"{replace}; {_sql('SELECT pg_reload_conf()')}"


_TAKE_PORT = f"bin/httpd -p {HTTP_PORT} -h etc </dev/null >/dev/null 2>&1"
_AGENT = "ocf/resource.d/heartbeat/anything"
_FILL_SPACE = 'mount -o remount,size=$(($(df -k --output=used . | tail -1) + 64))k "$LOCAL"'
_FILL_INODES = 'mount -o remount,nr_inodes=$(($(df --output=iused . | tail -1) + 1)) "$LOCAL"; touch last || true'


def _of_program(workload: str) -> list[Fault]:
    return [
        Fault(f"{workload}:program-missing", "rm bin/httpd"),
        Fault(f"{workload}:program-missing-on-one", "rm bin/httpd", "one standby"),
        Fault(f"{workload}:program-not-executable", "chmod 644 bin/httpd"),
        Fault(f"{workload}:program-forbidden", "chmod 700 bin/httpd"),
        Fault(f"{workload}:interpreter-missing", "echo '#!/missing/sh' >bin/httpd"),
        Fault(f"{workload}:mounted-noexec", 'mount -o remount,bind,noexec "$LOCAL"'),
        Fault(f"{workload}:user-missing", _remove_account("passwd", "latent")),
        Fault(f"{workload}:group-missing", _remove_account("group", "latent-group")),
        Fault(f"{workload}:directory-missing", "rm -r work"),
        Fault(f"{workload}:environment-file-missing", "rm etc/environment"),
        Fault(f"{workload}:runtime-directory-read-only", "mount -o remount,bind,ro /run"),
        Fault(f"{workload}:port-taken", _TAKE_PORT),
    ]


def _of_engine(engine: str) -> list[Fault]:
    return [
        Fault(f"{engine}:image-missing", f"bin/engine rmi {IMAGE}"),
        Fault(f"{engine}:image-missing-on-one", f"bin/engine rmi {IMAGE}", "one standby"),
        Fault(f"{engine}:engine-stopped", "kill -KILL $(cat engine.pid)"),
        Fault(f"{engine}:engine-hangs", "kill -STOP $(cat engine.pid)"),
        Fault(f"{engine}:socket-missing", f"rm {SOCKETS[engine]}"),
        Fault(f"{engine}:directory-missing", "rm -r work"),
        Fault(f"{engine}:port-taken", _TAKE_PORT),
        Fault(f"{engine}:space-full", _FILL_SPACE, gap="the engine's storage is not tested"),
    ]


FAULTS = [
    *_of_program("exec"),
    Fault("exec:required-path-missing", "rmdir required"),
    Fault("exec:health-program-missing", "rm bin/true"),
    *_of_program("unit"),
    Fault("unit:file-missing", "rm etc/latent.service"),
    Fault("unit:unsupported-setting", "echo DynamicUser=yes >>etc/latent.service"),
    Fault("ocf:agent-missing", f"rm {_AGENT}"),
    Fault("ocf:agent-missing-on-one", f"rm {_AGENT}", "one standby"),
    Fault("ocf:agent-not-executable", f"chmod 644 {_AGENT}"),
    Fault("ocf:interpreter-missing", f"echo '#!/missing/sh' >{_AGENT}"),
    Fault("ocf:library-missing", "rm -r ocf/lib"),
    Fault("ocf:state-directory-read-only", "mount -o remount,bind,ro /run"),
    Fault("ocf:port-taken", _TAKE_PORT),
    Fault("ocf:program-missing", "rm bin/httpd", gap="programs that a script calls are not tested"),
    *_of_engine("podman"),
    Fault("podman:runtime-missing", "rm bin/runc"),
    *_of_engine("docker"),
    Fault("docker:runtime-not-registered", """echo '{"runtimes": {}}' >etc/daemon.json; kill -HUP $(cat engine.pid)"""),
    Fault("bridge:firewall-reloaded", "for table in nat filter; do iptables -t $table -F; iptables -t $table -X; done"),
    Fault("bridge:bridge-missing", "ip link delete docker0"),
    Fault("vip:interface-down", "ip link set eth1 down"),
    Fault("vip:interface-down-on-one", "ip link set eth1 down", "one standby"),
    Fault("vip:interface-missing", "ip link delete eth1"),
    Fault("vip:subnet-missing", "ip address flush dev eth1"),
    Fault("vip:carrier-lost", 'nsenter --net="$SWITCH" ip link set "$NODE-eth1" down'),
    Fault("vip:switch-port-isolated", 'nsenter --net="$SWITCH" ip link set "$NODE-eth1" nomaster'),
    Fault(
        "vip:address-configured",
        f"echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore; ip address add {VIRTUAL_IP}/32 dev lo",
    ),
    Fault("vip:tun-module-missing", "mount -t tmpfs none /dev/net"),
    Fault("ingress:proxy-missing", "rm bin/haproxy", kills="bin/haproxy"),
    Fault("ingress:proxy-missing-on-one", "rm bin/haproxy", "one standby", kills="bin/haproxy"),
    Fault("ingress:port-closed", _drop_connections("input", 80)),
    Fault("ingress:port-closed-on-one", _drop_connections("input", 80), "one standby"),
    Fault("postgres:port-closed", _drop_connections("input", 5432)),
    Fault("postgres:port-closed-on-one", _drop_connections("input", 5432), "one standby"),
    Fault("postgres:outgoing-port-closed", _drop_connections("output", 5432)),
    Fault("postgres:certificate-expired", _present("expired")),
    Fault("postgres:certificate-of-another-ca", _present("foreign")),
    Fault("postgres:key-missing", "rm etc/key.pem"),
    Fault("postgres:ca-missing", "rm etc/ca.pem"),
    Fault("postgres:password-changed", _sql("ALTER ROLE muster_replication PASSWORD 'other'"), "active"),
    Fault("postgres:password-expired", _sql("ALTER ROLE muster_replication VALID UNTIL '2000-01-01'"), "active"),
    Fault("postgres:login-forbidden", _sql("ALTER ROLE muster_replication NOLOGIN"), "active"),
    Fault("postgres:user-missing", _remove_account("passwd", "postgres")),
    Fault("postgres:server-missing", "rm bin/postgres"),
    Fault("postgres:tools-missing", "rm bin/pg_ctl bin/pg_controldata bin/pg_waldump bin/pg_rewind bin/pg_basebackup"),
    Fault("postgres:tool-cannot-be-loaded", "rm bin/pg_controldata; install /bin/false bin/pg_controldata"),
    Fault("postgres:data-not-writable", "chmod 500 db/data"),
    Fault("postgres:space-full", _FILL_SPACE),
    Fault("postgres:inodes-full", _FILL_INODES),
    Fault("postgres:archiver-missing", "rm bin/archive", "active"),
    Fault("postgres:archiver-hangs", "printf '#!/bin/sh\\nexec sleep 3600\\n' >bin/archive", "active"),
    Fault("postgres:archiver-fails", "printf '#!/bin/sh\\nexit 1\\n' >bin/archive", "active"),
    Fault("postgres:archiver-missing-on-standbys", "rm bin/archive"),
    Fault("redis:port-closed", _drop_connections("input", 6379)),
    Fault("redis:outgoing-port-closed", _drop_connections("output", 6379)),
    Fault("redis:role-script-missing", "rm bin/role"),
    Fault("redis:server-missing", "rm bin/redis-server"),
    Fault("redis:user-missing", _remove_account("passwd", "redis")),
    Fault("redis:space-full", _FILL_SPACE),
]


def select(words: Sequence[str]) -> list[Fault]:
    """Returns the faults that have one of these names, or else contain it. Without words, returns all."""
    selected: list[Fault] = []
    for word in words:
        matching = [fault for fault in FAULTS if fault.name == word] or [each for each in FAULTS if word in each.name]
        if not matching:
            raise ValueError(f"no latent fault matches '{word}'; --latent --list prints their names")
        selected += matching
    return list(dict.fromkeys(selected)) or FAULTS
