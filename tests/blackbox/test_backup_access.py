"""Who may enable backups and restore data, a copy in another cluster, and the metrics and the dashboard of backups."""

import shutil

import pytest

from cluster import Cluster, run, service_file
from postgres_disks import BIN
from s3_store import Key, S3Store
from support import TIMEOUT, free_port, require_tool, wait_for
from ui_client import Client, local_server, log_in

DENIED = 77
# A restore or a first backup starts several servers in turn.
PATIENCE = ("--timeout", f"{2.5 * TIMEOUT:g}s")


def sql(cluster, service, statement):
    port = cluster.ctl("service", "show", service)["spec"]["task"][0]["postgres"]["port"]
    address = f"host=127.0.0.1 port={port} user=shop dbname=shop"
    return run(BIN / "psql", "-XAtc", statement, address, variables={"PGPASSWORD": cluster.name}).stdout.strip()


def create_secrets(cluster):
    for name in ("replication", "shop"):
        cluster.run("secret", "create", name, input=cluster.name)


def advice(cluster):
    return [(it["severity"], it["kind"]) for it in cluster.ctl("status")["cluster"]["health"] if "backup" in it["kind"]]


@pytest.fixture(scope="module")
def store():
    for program in ("pgbackrest", "restic", str(BIN / "postgres")):
        require_tool(program)
    with S3Store() as started:
        yield started


@pytest.fixture(scope="module")
def site(store):
    """One node with a database whose backup has passed its test."""
    with Cluster(1, name="site", config=lambda node: f'[ui]\nlisten = "{node.spare_address}"') as cluster:
        cluster.dir.chmod(0o711)
        (cluster.dir / "postgres").mkdir()
        shutil.chown(cluster.dir / "postgres", "postgres")
        create_secrets(cluster)
        cluster.apply(f"""
            [[service]]
            name = "db"
            mode = "promotable"
            count = 1
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            data = "{cluster.dir}/postgres/db"
            port = {free_port()}
            password = {{ secret = "replication" }}
            databases.shop.password = {{ secret = "shop" }}
            hba = ["host shop shop 127.0.0.1/32 scram-sha-256"]
            parameters = {{ listen_addresses = "127.0.0.1", shared_buffers = "16MB" }}
        """)
        wait_for(lambda: sql(cluster, "db", "CREATE TABLE orders AS SELECT 42 AS id"), "the database")
        assert advice(cluster) == [("advice", "no_backup")]
        store.enable(cluster, cluster.dir / "kit", *PATIENCE)
        yield cluster


@pytest.fixture(scope="module")
def staging(site):
    # Its data is in the directory of the site, so it must stop first.
    with Cluster(2, name="staging") as cluster:
        cluster.dir.chmod(0o711)
        cluster.ctl("cordon", "n2")
        yield cluster


def test_a_viewer_sees_the_same_evidence_everywhere(site):
    viewer = site.create_user("vera", "viewer")
    [row] = site.ctl("backup", "status", context=viewer)["services"]
    assert (row["service"], row["condition"], row["last_test"]["node"]) == ("db", "ok", "n1")
    assert advice(site) == []

    metrics = dict(line.split() for line in site.nodes[0].get("/metrics").splitlines() if line.startswith("muster_d"))

    def metric(name, labels=""):
        return float(metrics[f'muster_data_backup_{name}{{service="db"{labels}}}'])

    assert metric("condition", ',condition="ok"') == 1
    assert 0 < metric("restorable_from_timestamp_seconds") <= metric("restorable_until_timestamp_seconds")
    assert metric("last_test_duration_seconds") == pytest.approx(row["last_test"]["duration_ms"] / 1000)

    with local_server(site, context=viewer) as server:
        client = log_in(server.new_link())
        for page in ("backups", "services/db"):
            html = client.get(f"/ui/{page}").body.decode()
            assert 'data-backup="db" data-state="ok"' in html and row["restorable"]["from"] in html
        assert b"muster-backup-db" not in client.get("/ui/services").body
        assert b"muster-backup-db" in client.get("/ui/jobs").body


def test_restoring_needs_the_right_to_read_the_data(site, store):
    viewer, operator = site.create_user("victor", "viewer"), site.create_user("olga", "operator")
    restore = ["service", "restore", "db"]
    for context, command in [
        *((viewer, [*restore, *more]) for more in ([], ["--as", "copy"], ["--rollback"], ["--finish"])),
        (viewer, ["backup", "dismiss-gap", "db"]),
        (operator, [*restore, "--as", "copy", "--kit", site.dir / "kit"]),
        (operator, store.enable_arguments(site.dir / "kit")),
        (operator, ["backup", "disable"]),
    ]:
        done = site.run("--yes", *command, context=context, variables=store.key.environment, check=False)
        assert done.returncode == DENIED, done
    scope = ["--service", "db", "--allow", "logs,restart,rollback,run-job"]
    token = site.ctl("user", "token", "create", "olga", *scope)["token"]
    client = Client(f"http://{site.nodes[0].spare_address}", token)
    assert client.post("/v1/services/db/restore", {"as": "copy"}).refusal() == (403, "MU1087")

    too_early = site.run("--yes", *restore, "--to", "2020-01-01T00:00:00Z", context=operator, check=False)
    assert "its backups begin at" in too_early.stderr
    assert site.ctl("backup", "status")["restores"] == []


def test_a_key_that_cannot_write_is_refused_with_every_host(staging, store):
    kit = staging.dir / "kit"
    done = staging.run("--yes", *store.enable_arguments(kit), variables=store.read_only_key.environment, check=False)
    assert done.returncode and "n1" in done.stderr and "n2" in done.stderr, done
    assert staging.ctl("backup", "status")["repository"] is None and not kit.exists()


def test_an_invalid_schedule_is_refused(staging):
    file = service_file("web", extra='backup.schedule = "61 * * * *"\nvolume = [{ name = "data", size = "1GiB" }]')
    file = file.replace('name = "main"', 'name = "main"\nmounts = [{ volume = "data", path = "/srv/data" }]')
    done = staging.run("service", "apply", "-f", "-", input=file, check=False)
    assert done.returncode and "backup.schedule" in done.stderr and "minute" in done.stderr, done


def test_another_cluster_restores_a_copy_with_a_read_only_key(site, staging, store):
    kit = (site.dir / "kit").read_text()
    # The backups from before a change of the store's key must stay readable.
    site.ctl(*store.enable_arguments(site.dir / "kit"), "--detach", variables=store.second_key.environment)
    revision = max(it["revision"] for it in site.ctl_lines("events") if it["kind"] == "SecretChanged")
    wait_for(lambda: site.ctl("backup", "status")["repository"]["state_revision"] >= revision, "the state", 2 * TIMEOUT)

    def restore(key):
        path = staging.dir / "site.kit"
        path.touch(mode=0o600)
        path.write_text(kit.replace(store.key.id, key.id).replace(store.key.secret, key.secret))
        return staging.run(*PATIENCE, "--yes", "service", "restore", "db", "--as", "copy", "--kit", path, check=False)

    assert "cannot read the state" in restore(Key()).stderr
    assert "lacks: replication, shop" in restore(store.read_only_key).stderr
    assert staging.ctl("service", "list")["services"] == []

    create_secrets(staging)
    done = restore(store.read_only_key)
    assert done.returncode == 0 and 'name = "copy"' in done.stdout, done
    assert wait_for(lambda: sql(staging, "copy", "TABLE orders"), "the copy to accept its new password") == "42"
    assert advice(staging) == []
    for cluster in (site, staging):
        recorded = cluster.run("-o", "json", "audit").stdout + cluster.nodes[0].log.read_text()
        for secret in (store.key.secret, store.second_key.secret, store.read_only_key.secret, "AGE-SECRET-KEY"):
            assert secret not in recorded
