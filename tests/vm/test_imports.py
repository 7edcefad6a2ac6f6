"""The move of a Compose project and the example of a volume, run as written, with images of the guests' BusyBox."""

import re
import subprocess
from pathlib import Path

import pytest

from machines import in_parallel, wait_for
from support import REPOSITORY, require_tool

# The guide runs `musterctl` on the hosts.
pytestmark = pytest.mark.layout(guests_vote=True)

# The guests' BusyBox is linked statically.
BUSYBOX_ROOT = """
root=$(mktemp -d); chmod 755 $root; cd $root; mkdir bin
cp /bin/busybox bin
for name in cat date httpd sh sleep stat sync; do ln -s busybox bin/$name; done
"""


def shell_blocks(page):
    """Returns the `sh` blocks of each section, by the first word of its heading."""
    sections = re.split(r"^## ", (REPOSITORY / "docs" / page).read_text(), flags=re.M)
    return {text.split()[0]: re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S) for text in sections}


def state(lab, service):
    """Returns the state as the tables print it."""
    volumes = lab.ctl("volume", "show", service)
    return "unknown" if volumes["redundancy"] == "unknown" else volumes["state"]


def curl(command):
    """Repeats a client's command until it prints something."""
    return wait_for(lambda: subprocess.run(["sh", "-c", command], capture_output=True, text=True).stdout, command)


def test_compose_tutorial(lab):
    lab.clear()
    h1, h2 = lab.guests
    steps = shell_blocks("how-to/move-a-compose-project.md")

    def follow(step):
        """Runs each block where its first line says, and returns their outputs."""
        outputs = []
        for block in steps.pop(f"{step}."):
            hosts = re.findall(r"h\d", block.splitlines()[0])
            outputs.append("".join(lab.guest(host).run(block) for host in hosts) if hosts else curl(block))
        return outputs

    h1.write(
        "/usr/local/lib/docker/cli-plugins/docker-compose", Path(require_tool("docker-compose")).read_bytes(), 0o755
    )
    # Docker uses AppArmor if it finds this file system, but the guests lack AppArmor's programs.
    drop_in = "[Service]\nExecStartPre=-/bin/umount /sys/kernel/security\n"
    for guest in lab.guests:
        guest.write("/etc/systemd/system/docker.service.d/guest.conf", drop_in)
    docker = "systemctl daemon-reload; systemctl stop podman.socket podman.service; systemctl enable --now docker"
    image = f"{BUSYBOX_ROOT} tar -c . | docker import - busybox:1.36; sync"
    in_parallel(lambda guest: guest.run(f"{docker}\n{image}"), lab.guests)

    _, before = follow(1)
    follow(2)
    [converted] = follow(3)
    [command] = re.findall("musterctl volume import .*", converted)
    assert command in steps["4."][0]
    _, imported = follow(4)
    assert imported.startswith(before)
    wait_for(lambda: state(lab, "diary") == "redundant", "both copies")
    assert lab.running_on("diary") == [h1]
    assert h1.execute("ls -d /data /www")[1] == "", "a container's path was created on the host"

    # The writer flushes each line before it writes the next one.
    flushed = curl(steps["5."][0]).splitlines(keepends=True)[:-1]
    h1.power_off()
    after, listed = follow(5)
    assert after.startswith("".join(flushed))
    assert "degraded" in listed
    wait_for(lambda: len(curl("curl -s -m 2 http://10.0.0.50:8080/")) > len(after), "a new line")

    h1.power_on()
    wait_for(lambda: state(lab, "diary") == "redundant", "the old copy to catch up")
    assert "redundant" in follow(6)[0]
    assert lab.running_on("diary") == [h2]
    follow(7)
    assert not any(steps.values())
    assert not lab.ctl("volume", "list")["volume_sets"]
    # Docker leaves a policy that would block the ports of podman's containers in the next case.
    stop_docker = "systemctl disable --now docker docker.socket; iptables --policy FORWARD ACCEPT"
    in_parallel(lambda guest: guest.run(stop_docker), lab.guests)


def test_example_and_repair(lab):
    lab.clear()
    examples = REPOSITORY / "deploy/examples"
    service = (examples / "volume.toml").read_text().replace('"20GiB"', '"64MiB"')
    [name] = re.findall('image = "(.*)"', service)
    # Like Gitea's, this image runs as user 1000, and has a data directory that belongs to that user.
    image = f"""{BUSYBOX_ROOT}
mkdir -p var/lib/gitea/api; echo pass > var/lib/gitea/api/healthz
chown -R 1000:1000 var/lib/gitea; chmod 750 var/lib/gitea
tar -c . | podman import -q -c 'USER 1000:1000' -c 'ENV PATH=/bin' \
  -c 'CMD httpd -f -p 3000 -h /var/lib/gitea' - {name}
systemctl start podman.socket"""
    in_parallel(lambda guest: guest.run(image), lab.guests)

    def inside(script):
        return lab.run("service", "exec", "git", "--", "sh", "-ec", f"cd /var/lib/gitea; {script}").stdout

    lab.apply(service)
    inside("umask 077; echo first > file")
    assert inside("stat -c %u:%a . file").split() == ["1000:750", "1000:600"]
    assert {curl(f"curl -sf -m 2 http://{guest.ip}:3000/file") for guest in lab.guests} == {"first\n"}

    lab.apply(service.replace('path = "/var/lib/gitea" }', 'path = "/var/lib/gitea", options = "x-repair" }'))
    assert "Pass 5" in lab.run("service", "logs", "git", "--all-hosts").stdout
    assert inside("cat file") == "first\n"
