"""The services and commands that are imported from a Pacemaker CIB work on a real cluster."""

import re
import shlex
from pathlib import Path

from cluster import run
from hosts import VIRTUAL_IP, Hosts
from support import binary, missing, wait_for

CIB = """\
<configuration>
  <nodes><node id="1" uname="n1">
    <instance_attributes id="n"><nvpair id="n-site" name="site" value="north east"/></instance_attributes>
  </node></nodes>
  <resources>
    <primitive id="app" class="ocf" provider="heartbeat" type="Dummy">
      <instance_attributes id="a"><nvpair id="a-state" name="state" value="{state}"/></instance_attributes>
      <operations id="ops">
        <op id="monitor" name="monitor" interval="1s"/><op id="start" name="start" interval="0" timeout="60s"/>
      </operations>
    </primitive>
    <primitive id="ip" class="ocf" provider="heartbeat" type="IPaddr2"><instance_attributes id="i">
      <nvpair id="i-ip" name="ip" value="{address}"/><nvpair id="i-mask" name="cidr_netmask" value="24"/>
    </instance_attributes></primitive>
    <primitive id="power" class="stonith" type="fence_dummy"><instance_attributes id="p">
      <nvpair id="p-hosts" name="pcmk_host_map" value="n1:7"/><nvpair id="p-secret" name="passwd" value="hunter2"/>
    </instance_attributes></primitive>
  </resources>
  <constraints>
    <rsc_colocation id="with" rsc="ip" with-rsc="app" score="INFINITY"/>
    <rsc_order id="after" first="app" then="ip"/>
    <rsc_location id="north" rsc="app"><rule id="rule" score="-INFINITY">
      <expression id="expression" attribute="site" operation="ne" value="north east"/>
    </rule></rsc_location>
  </constraints>
</configuration>
"""


def test_the_imported_commands_and_services_run():
    if not Path("/usr/lib/ocf/resource.d/heartbeat/Dummy").exists():
        missing("the package resource-agents is not installed")
    with Hosts(nodes=1) as hosts:
        state, cib, password = hosts.dir / "app.state", hosts.dir / "cib.xml", hosts.dir / "password"
        cib.write_text(CIB.format(state=state, address=VIRTUAL_IP))
        password.write_text("hunter2")
        text = run(binary("musterctl"), "service", "import", cib).stdout

        commands = re.findall(r"musterctl ((?:node label|secret create|fence add) .*)", text)
        assert len(commands) == 3, text
        for command in commands:
            hosts.run(*(password if word == "FILE" else word for word in shlex.split(command)))
        hosts.apply(text)

        assert "power" in hosts.run("fence", "list").stdout
        assert state.exists()
        assert VIRTUAL_IP in hosts.nodes[0].run("ip", "address").stdout
        state.unlink()
        wait_for(state.exists, "the monitor action to detect the failure, and the restart")
