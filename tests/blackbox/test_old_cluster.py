"""A stopped cluster of an old release starts with this version, from the recordings in tests/stored."""

import json
import os
import shlex
import shutil
import tarfile
import time
from pathlib import Path

import pytest

from cluster import Cluster
from hosts import require_namespaces
from support import REPOSITORY, background, binary, missing, wait_for


class OldCluster(Cluster):
    """Three recorded members, all stopped. They have their own network, because the state has their ports."""

    def __init__(self, release):
        super().__init__(3)
        self.recording = self.dir / "recording"
        with tarfile.open(REPOSITORY / f"tests/stored/{release}/members.tar.xz") as archive:
            archive.extractall(self.recording, filter="tar")
        self.shown = json.loads((self.recording / "shown.json").read_text())

    def __enter__(self):
        Cluster.running.append(self)
        marker = self.dir / "network"
        holding = ["unshare", "--net", "sh", "-c", f"ip link set lo up && touch {marker} && exec sleep infinity"]
        holder = self._cleanup.enter_context(background(holding, self.dir / "network.log"))
        wait_for(marker.exists, "the network")

        self.bin_dir = self.dir / "bin"
        self.bin_dir.mkdir()
        (self.bin_dir / "musterctl").symlink_to(binary("musterctl"))
        agent = self.bin_dir / "muster"
        command = ["nsenter", f"--net=/proc/{holder.pid}/ns/net", *self.at_recorded_time(), binary("muster")]
        agent.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        agent.chmod(0o755)

        for shown in self.shown["status"]["nodes"]:
            node = self.node(shown["name"])
            [node.address] = shown["addresses"]
            node.write_config()
            shutil.copytree(self.recording / node.name, node.data_dir)
            adopt_identity(node.data_dir / "identity.json")
        return self

    def at_recorded_time(self):
        """Returns a command prefix that sets the clock to an hour after the recording, before certificates expire."""
        libraries = list(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        if not libraries:
            missing("libfaketime is not installed")
        offset = round((self.recording / "shown.json").stat().st_mtime + 3600 - time.time())
        return ["env", f"LD_PRELOAD={libraries[0]}", f"FAKETIME={offset:+}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]


def adopt_identity(path):
    """An agent refuses the data directory of another machine."""
    identity = json.loads(path.read_text())
    identity.pop("machine_id")
    if os.path.exists("/etc/machine-id"):
        identity["machine_id"] = Path("/etc/machine-id").read_text().strip()
    path.write_text(json.dumps(identity))


@pytest.mark.parametrize("release", ["0.1.0-4fbe08f", "0.5.0-c8e333a"])
def test_a_majority_starts_without_the_last_host_which_joins_later(release):
    require_namespaces()
    with OldCluster(release) as cluster:
        late = cluster.node(cluster.shown["uncommitted_on"])
        first, second = (node for node in cluster.nodes if node is not late)
        for node in (first, second):
            node.start(wait=False)

        def events():
            return cluster.ctl_lines(
                "events", "--since", str(cluster.shown["status"]["cluster"]["revision"]), node=first
            )

        wait_for(lambda: "InstanceRunning" in [event["kind"] for event in events()], "the service to run again")
        kinds = [event["kind"] for event in events()]
        raised = kinds.index("FeaturesRaised")
        assert set(kinds[:raised]) == {"NodeChanged"}, "only the registrations precede the raise"
        revision = events()[raised]["revision"]
        for node in (first, second):
            wait_for(
                lambda node=node: cluster.ctl("raft", "status", node=node)["snapshot_index"] >= revision, "a snapshot"
            )

        late.start(wait=False)
        wait_for(lambda: cluster.ctl("status", node=late)["cluster"]["quorum"]["alive"] == 3, "the last host")
        [shown] = cluster.shown["services"]
        assert cluster.ctl("service", "show", "web", node=late)["revision"] == shown["revision"]
        assert not any("uncommitted" in node["labels"] for node in cluster.ctl("status", node=late)["nodes"])
