"""A project on hosts without DRBD keeps its data: through edits, a drain, a removal, and the loss of its host.

The three hosts share one container engine, and each has a pool of its own.
"""

import shutil

from clustered_systems import hosts_with_disks
from engines import IMAGE, engines, private_mounts
from hosts import Hosts
from s3_store import S3Store
from support import TIMEOUT, require_tool, wait_for

PROJECT = """
name: shop
services:
  {container}:
    image: {image}
    command: [sleep, "86400"]
    stop_grace_period: 1s
    network_mode: host
    volumes: [{mounts}]
volumes: {{ uploads: , other: }}
"""


class Shop:
    def __init__(self, hosts, directory):
        self.hosts, self.file = hosts, directory / "compose.yaml"

    def apply(self, mounts="uploads:/uploads", container="web", check=True):
        self.file.write_text(PROJECT.format(container=container, image=IMAGE, mounts=mounts))
        return self.hosts.run("service", "apply", "-f", self.file, check=check)

    def inside(self, script):
        return self.hosts.run("service", "exec", "shop", "--", "sh", "-ec", script).stdout.strip()

    def status(self):
        [service] = [each for each in self.hosts.ctl("status")["services"] if each["name"] == "shop"]
        return service

    def stored(self):
        return sorted(path for host in self.hosts.nodes for path in host.dir.glob("pool/muster-local/*"))

    def has_tested_backup(self):
        [row] = self.hosts.ctl("backup", "status")["services"]
        return (row["method"], row["condition"]) == ("volumes", "ok")


def problems(hosts):
    return {each["service"]: each for each in hosts.ctl("status")["cluster"]["problems"]}


def own_pool(host):
    return f'[volumes]\npool = "{host.dir}/pool"\n'


def check_edits(shop):
    """Each edit keeps the uploads at their path, or is refused."""
    shop.apply("./uploads:/new, uploads:/uploads", container="app")
    assert shop.inside("cat /uploads/photo; ls /new") == "first"

    refused = shop.apply("./uploads:/new, other:/uploads", container="app", check=False)
    assert refused.returncode == 107, refused.stderr
    assert "shop/uploads" in refused.stderr and "shop/other" in refused.stderr

    shop.hosts.ctl("service", "remove", "shop")
    shop.apply("./uploads:/new, uploads:/uploads", container="app")
    assert shop.inside("cat /uploads/photo") == "first"


def test_uploads_are_bound_backed_up_and_restored_on_another_host(tmp_path):
    require_tool("restic")
    with (
        private_mounts(),
        Hosts(3, config=own_pool) as hosts,
        engines(hosts.client, tmp_path),
        S3Store.of(hosts) as store,
    ):
        shop = Shop(hosts, tmp_path)
        assert "not redundant" in shop.apply().stderr
        shop.inside("echo first > /uploads/photo; chown 1000:1000 /uploads/photo")
        [home] = hosts.running_on("shop")
        assert home.name in shop.status()["bound"]
        assert "not replicated" in hosts.run("drain", home.name, "--dry-run", check=False).stdout
        check_edits(shop)

        store.enable(hosts, tmp_path / "kit")
        wait_for(shop.has_tested_backup, "a tested backup", 4 * TIMEOUT)
        home.kill()
        shutil.rmtree(home.dir / "pool")
        wait_for(lambda: "service restore shop" in shop.status()["bound"], "the advice to restore")
        assert hosts.running_on("shop") == []

        hosts.ctl("--timeout", f"{4 * TIMEOUT:g}s", "service", "restore", "shop")
        assert hosts.running_on("shop") != [home]
        assert shop.inside("cat /uploads/photo; stat -c %u /uploads/photo").split() == ["first", "1000"]

        hosts.ctl("service", "restore", "shop", "--finish")
        hosts.ctl("service", "remove", "shop")
        assert len(shop.stored()) == 1
        hosts.ctl("service", "delete-data", "shop")
        wait_for(lambda: not shop.stored(), "the deletion of the volumes")


def test_a_state_directory_binds_its_service_until_it_is_moved_or_deleted():
    file = """
    [[service]]
    name = "notes"
    [[service.task]]
    name = "main"
    exec = { command = ["sh", "-c", "echo >> $STATE_DIRECTORY/starts; exec sleep 86400"], state_directory = "notes" }
    """
    with hosts_with_disks(3) as hosts:
        hosts.apply(file)
        [home] = hosts.running_on("notes")
        hosts.ctl("service", "remove", "notes")
        home.kill()
        hosts.apply(file, "--detach")
        wait_for(lambda: f"waits for {home.name}" in hosts.run("status", check=False).stdout, "the reason")

        refused = hosts.run("failover", "notes", check=False)
        assert refused.returncode == 107 and "/var/lib/notes" in refused.stderr, refused.stderr
        hosts.ctl("failover", "notes")
        [new] = hosts.running_on("notes")
        wait_for((new.dir / "var-lib/notes/starts").exists, "the first start")

        hosts.ctl("service", "remove", "notes")
        assert {"kind": "data_unused", "advisory": True}.items() <= problems(hosts)["notes"].items()
        hosts.ctl("service", "delete-data", "notes", "--detach")
        wait_for(lambda: not (new.dir / "var-lib/notes").exists(), "the deletion")
        home.start()
        wait_for(lambda: "notes" not in problems(hosts), "the deletion on the last host")
