"""Follows the guide 'Migrate from Patroni' on a real Patroni cluster under load, including the way back.

The commands, the service file and the sections for HAProxy are read from the page, and run in its order.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pg_database
from lab import NETWORK, Failed, now, wait
from pg_client import Load, Pgbench, query
from pg_clusters import HAPROXY_PORT, LOWEST_TTL, Muster, Patroni
from pg_database import CLIENT_HBA
from pg_hosts import APPLICATION, Hosts
from pg_judge import longest_gap_s
from pg_report import Round
from pg_rounds import CREATE_S, RECOVERY_S, TAKEOVER_S, count_lost, wait_until_healthy

GUIDE = Path(__file__).parents[2] / "docs/how-to/migrate-from-patroni.md"
DATA = Path("/var/lib/postgresql/15/main")
DEBIAN_CONFIG = "/etc/postgresql/15/main"
# Patroni sets the first one. The second is in the file that Patroni has renamed to postgresql.base.conf.
SETTINGS = {"shared_buffers": "256MB", "work_mem": "7MB"}
SETTLE_S = 10
# The hosts have no systemd. Like Patroni's unit, this script stops only the main process.
SYSTEMCTL = """#!/bin/bash -e
link=/etc/systemd/system/multi-user.target.wants/patroni.service
case "$*" in
"enable --now patroni")
    ln -sf /lib/systemd/system/patroni.service $link
    cd /
    {daemon} /etc/patroni/config.yml >>{log} 2>&1 &
    echo $! >/run/patroni.pid;;
"disable --now patroni")
    rm $link
    kill "$(cat /run/patroni.pid)"
    while kill -0 "$(cat /run/patroni.pid)" 2>/dev/null; do sleep 0.1; done;;
*) exit 1;;
esac
"""


def blocks(heading: str, archive: dict[str, str]) -> Iterator[tuple[str, str]]:
    """The language and the text of each code block below a heading, with the names and addresses of the lab.

    A transcript is reduced to its commands.
    """
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    section = re.sub(r"\bdb(\d)\b", r"h\1", section).replace("10.0.0.", NETWORK)
    section = re.sub(r"^hba = .*", f"hba = {json.dumps([CLIENT_HBA])}", section, flags=re.MULTILINE)
    for key, command in archive.items():
        section = re.sub(rf"^{key} = .*", f"{key} = {json.dumps(command)}", section, flags=re.MULTILINE)
    for language, text in re.findall(r"^```(\w+)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL):
        if language == "console":
            yield "sh", "".join(re.findall(r"^(?:\$ |(?=# on ))(.*\n)", text, re.MULTILINE))
        else:
            yield language, text


class Migration:
    """Hosts on which Patroni has the paths of the guide. `is_debian` keeps its configuration in /etc/postgresql."""

    def __init__(self, lab: Hosts, binaries: Path, program: Path, is_debian: bool) -> None:
        self.lab, self.binaries, self.is_debian = lab, binaries, is_debian
        self.patroni, self.muster = Patroni(lab, program, LOWEST_TTL), Muster(lab, binaries)
        self.archive = pg_database.archive_commands(lab)

    def boot(self, host: int, template: Path) -> None:
        disk, home = Path(self.lab.disk(host)), pg_database.home(self.lab, host)
        etc, tools = disk / "etc", disk / "bin"
        for directory in (disk / "overlay", tools, etc / "patroni", etc / "systemd/system/multi-user.target.wants"):
            directory.mkdir(parents=True)
        data = pg_database.owned_directory(home / "15") / "main"
        if host == 1:
            pg_database.install(template, data)
        configuration = self.patroni.configuration(host, DATA)
        clusters = pg_database.owned_directory(disk / "clusters")
        if self.is_debian:
            configuration["postgresql"]["config_dir"] = DEBIAN_CONFIG
            own = pg_database.owned_directory(clusters / "15/main")
            (own / "start.conf").write_text("manual\n")
            (own / "pg_ident.conf").touch()
            (own / "postgresql.conf").write_text(f"data_directory = '{DATA}'\nwork_mem = {SETTINGS['work_mem']}\n")
            for file in own.iterdir():
                shutil.chown(file, "postgres")
            for name in ("postgresql.conf", "pg_hba.conf", "pg_ident.conf"):
                (data / name).unlink(missing_ok=True)
        elif host == 1:
            with (data / "postgresql.conf").open("a") as settings:
                settings.write(f"work_mem = {SETTINGS['work_mem']}\n")
        (etc / "patroni/config.yml").write_text(json.dumps(configuration))
        log = shlex.quote(f"{self.lab.dir}/log/h{host}")
        (tools / "systemctl").write_text(SYSTEMCTL.format(daemon=self.patroni.daemon(), log=log))
        (tools / "systemctl").chmod(0o755)
        mounts = (
            f"cd {shlex.quote(str(disk))}\n"
            "mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=overlay overlay /etc || exit\n"
            "mount --bind clusters /etc/postgresql && mount --bind postgres /var/lib/postgresql || exit\n"
        )
        self.lab.on(host, f"{mounts}{self.patroni.etcd(host)}bin/systemctl enable --now patroni")

    def follow(self, heading: str) -> None:
        """A comment such as '# on db2 and db3' names the hosts of the commands after it."""
        for language, text in blocks(heading, self.archive):
            if language == "haproxy":
                self.patroni.load_haproxy(text)
            elif language == "toml":
                Path(self.lab.disk(1), "orders-db.toml").write_text(text)
            elif language == "sh":
                for names, commands in re.findall(r"^# on (.*?)\n(.*?)(?=^# on |\Z)", text, re.MULTILINE | re.DOTALL):
                    for host in map(int, re.findall(r"h(\d)", names)):
                        disk = self.lab.disk(host)
                        path = shlex.quote(f"{disk}/bin:{self.binaries}:{self.patroni.program.parent}")
                        self.lab.shell(host, f"cd {shlex.quote(disk)}; PATH={path}:$PATH\n{commands}")

    def muster_primary(self) -> int | None:
        state = self.muster.json(1, "service", "show", "orders-db").get("replication")
        is_ready = state and state["can_fail_over"] and state["confirmed_by"] == 1
        return int(state["primary"][1:]) if state and is_ready else None

    def check_settings(self) -> None:
        for host, (name, value) in itertools.product(self.lab.hosts, SETTINGS.items()):
            if (found := query(host, f"show {name}")) != [(value,)]:
                raise Failed(f"{name} on host {host} is {found} instead of {value}")

    def run(self, result: Round, template: Path, rate: int) -> None:
        for host in self.lab.hosts:
            self.boot(host, template)
        os.sync()
        self.lab.on(APPLICATION, "")
        self.patroni.load_haproxy(self.patroni.haproxy_section())
        if wait_until_healthy(self.patroni.primary, CREATE_S) != 1:
            raise Failed("the guide assumes that the first host is the leader")
        self.muster.form(self.lab.hosts)
        target = f"host=127.0.0.1 port={HAPROXY_PORT}"
        load = Load(self.lab, {"haproxy": target}, itertools.count(), locally=False)
        pgbench = Pgbench(self.lab, target, ["--client=4", f"--rate={rate}", f"--time={CREATE_S}"], repeats=True)
        log = load.clients["haproxy"]

        def measure(name: str, heading: str) -> None:
            wait("a commit", lambda: log, TAKEOVER_S)
            start = len(log) - 1
            self.follow(heading)
            # HAProxy's checks may still close connections.
            time.sleep(SETTLE_S)
            end = now()
            wait("a commit", lambda: log[-1].end > end, TAKEOVER_S)
            result.outages_s[name] = longest_gap_s(log[start:])

        try:
            self.follow("Prepare")
            measure("to Muster", "Migrate")
            primary = wait_until_healthy(self.muster_primary, RECOVERY_S)
            self.check_settings()
            if slots := query(primary, "select slot_name from pg_replication_slots"):
                raise Failed(f"these slots are left: {slots}")
            measure("first switchover", "Test a switchover")
            measure("back to Patroni", "Go back to Patroni")
            wait_until_healthy(self.patroni.primary, RECOVERY_S)
            self.check_settings()
        finally:
            pgbench.stop()
            load.stop()
        result.acknowledged, result.lost = len(log), count_lost(self.lab, {write.row for write in log})
