"""Pacemaker on Corosync, without a fencing device: a resource that runs on one of three hosts."""
import os
import re

from lab import NETWORK, run, wait

SETTINGS = {
    "default": "",
    # Left to itself, corosync derives timers of the links from so short a token that are below their resolution, and the
    # links flap.
    "tuned": """  token: 300
  token_coefficient: 0
  consensus: 360
  join: 50
  interface {
    linknumber: 0
    knet_ping_interval: 200
    knet_ping_timeout: 1000
  }
""",
}
# What a host keeps of its own, and whether Pacemaker's user owns it.
DIRECTORIES = {
    "/etc/corosync": False,
    "/var/lib/corosync": False,
    "/var/log/corosync": False,
    "/var/lib/pacemaker": True,
    "/var/log/pacemaker": True,
}
# Where a resource agent is looked for: this benchmark's takes the place of those that it does not need.
AGENTS = "/usr/lib/ocf/resource.d/pacemaker"
START = """corosync -f &
until corosync-cfgtool -s >/dev/null 2>&1; do sleep 0.1; done
pacemakerd &"""


class Pacemaker:
    NAME = "Pacemaker/Corosync without fencing"
    LEADER = "the DC"
    NEEDS = {"corosync": "corosync", "pacemakerd": "pacemaker", "cibadmin": "pacemaker-cli-utils"}

    def __init__(self, lab, setting, command=None):
        self.lab, self.setting, self.command = lab, setting, command or f"{lab.tick} {lab.ticks}"

    def boot(self, host):
        lab, disk = self.lab, self.lab.disk(host)
        mounts = ""
        for directory, owned in DIRECTORIES.items():
            own = disk + directory
            os.makedirs(own, exist_ok=True)
            if owned:
                for part in ("blackbox", "cib", "cores", "pengine"):
                    os.makedirs(os.path.join(own, part), exist_ok=True)
                run("chown", "-R", "hacluster:haclient", own)
            mounts += f"mount --bind {own} {directory}\n"
        with open(disk + "/etc/corosync/corosync.conf", "w") as file:
            file.write(self.configuration())
        agents = os.path.join(disk, "agents")
        os.makedirs(agents, exist_ok=True)
        with open(os.path.join(agents, "tick"), "w") as file:
            file.write(AGENT.format(command=self.command))
        os.chmod(file.name, 0o755)
        lab.on(host, f"""{mounts}mount --bind {agents} {AGENTS}
mkdir -p /run/lock /run/crm
{START}""")

    def configuration(self):
        nodes = "".join(f"  node {{\n    name: h{h}\n    nodeid: {h}\n    ring0_addr: {NETWORK}{h}\n  }}\n"
                        for h in self.lab.hosts)
        return ("system {\n  move_to_root_cgroup: no\n}\n"
                f"totem {{\n  version: 2\n  cluster_name: peers\n  transport: knet\n{SETTINGS[self.setting]}}}\n"
                "logging {\n  to_logfile: yes\n  logfile: /var/log/corosync/corosync.log\n  to_syslog: no\n}\n"
                f"quorum {{\n  provider: corosync_votequorum\n}}\nnodelist {{\n{nodes}}}\n")

    def create(self):
        self.whole()
        self.ask("crm_attribute", "--type", "crm_config", "--name", "stonith-enabled", "--update", "false")
        self.ask("crm_attribute", "--type", "rsc_defaults", "--name", "resource-stickiness", "--update", "100")
        self.ask("cibadmin", "--create", "--scope", "resources", "--xml-text",
                 '<primitive id="tick" class="ocf" provider="pacemaker" type="tick"><operations>'
                 '<op id="tick-monitor" name="monitor" interval="10s" timeout="20s"/></operations></primitive>')

    def ask(self, *command):
        """Any host that is up answers for all."""
        return self.lab.inside(next(iter(self.lab.power)), *command)

    def whole(self):
        names = " ".join(f"h{h}" for h in self.lab.hosts)

        def is_whole():
            status = self.ask("crm_mon", "--one-shot")
            leader = self.leader()
            return (f"Online: [ {names} ]" in status and "partition with quorum" in status
                    and leader and "S_IDLE" in self.ask("crmadmin", f"--status=h{leader}"))
        wait("all hosts online and Pacemaker idle", is_whole)

    def leader(self):
        found = re.search(r"Current DC: h(\d)", self.ask("crm_mon", "--one-shot"))
        return int(found[1]) if found else None

    def move(self, host):
        self.ask("crm_resource", "--resource", "tick", "--move", "--node", f"h{host}")
        wait(f"the resource on h{host}",
             lambda: f"is running on: h{host}" in self.ask("crm_resource", "--resource", "tick", "--locate"))
        self.ask("crm_resource", "--resource", "tick", "--clear")
        self.whole()


# Status 7 is OCF's "not running".
AGENT = """#!/bin/sh
pid=/run/tick.pid
running() {{ [ -s $pid ] && kill -0 "$(cat $pid)" 2>/dev/null; }}
case "$1" in
meta-data) cat <<XML
<?xml version="1.0"?>
<resource-agent name="tick" version="1.0"><version>1.0</version>
<longdesc lang="en">ticks</longdesc><shortdesc lang="en">ticks</shortdesc><parameters/>
<actions><action name="start" timeout="20s"/><action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s"/><action name="meta-data" timeout="5s"/></actions>
</resource-agent>
XML
;;
start)
  running && exit 0
  setsid {command} </dev/null >/dev/null 2>&1 &
  echo $! >$pid ;;
stop)
  running && kill "$(cat $pid)"
  while running; do sleep 0.02; done
  rm -f $pid ;;
monitor) running || exit 7 ;;
*) exit 3 ;;
esac
"""
