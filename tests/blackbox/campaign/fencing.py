"""Two fence devices: `pdu` switches the hosts' power, and `san` only records the state of their storage access."""

from campaign.machines import Machine, Site, write_script
from campaign.story import Story

POWER, STORAGE = "pdu", "san"

_AGENT = """#!/bin/bash
while IFS== read -r key value; do
    case $key in action | plug | device) declare "$key=$value" ;; esac
done
cd "$(dirname "$0")"
[[ ! -e fence-broken ]] || { echo "connection timed out" >&2; exit 1; }
case $device-$action in
pdu-status) [[ ! -e $plug/off ]] || exit 2 ;;
san-status) [[ ! -e $plug/san-off ]] || exit 2 ;;
pdu-off | pdu-on)
    touch "$plug/switch-$action"
    while [[ -e $plug/switch-$action ]]; do sleep 0.1; done
    ;;
san-off) touch "$plug/san-off" ;;
san-on) rm -f "$plug/san-off" ;;
esac
"""


class FenceDevices:
    """The fence agent, and the power strip that it talks to."""

    def __init__(self, site: Site, story: Story) -> None:
        self._site = site
        self._story = story
        # Both devices fail while this file exists.
        self.broken = site.dir / "fence-broken"

    def register(self) -> None:
        """Adds both devices to the cluster. The power device is untested."""
        agent = write_script(self._site.dir / "fence_campaign", _AGENT)
        plugs = [f"--node={machine.name}={machine.name}" for machine in self._site.nodes]
        for name, options in ((POWER, []), (STORAGE, ["--storage"])):
            self._site.run("fence", "add", name, "--agent", agent, "--param", f"device={name}", *plugs, *options)

    def has_storage(self, machine: Machine) -> bool:
        """Whether the host's storage access is switched on."""
        return not (machine.dir / "san-off").exists()

    def serve(self) -> None:
        """Carries out the pending requests of the fence agent."""
        for machine in self._site.nodes:
            for action in ("off", "on"):
                request = machine.dir / f"switch-{action}"
                if request.exists():
                    self._story.tell(f"the power device switches {machine.name} {action}")
                    if action == "off":
                        machine.kill()
                    elif not machine.is_on:
                        machine.start(wait=False)
                    request.unlink()
