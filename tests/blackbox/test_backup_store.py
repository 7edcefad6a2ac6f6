"""The store of the backup repository: its probe, its keys and its outages. The tests run in order on one cluster."""

import json
import socket

import pytest

from postgres_disks import BIN, DiskHosts
from s3_store import REGION, Key, S3Store
from support import TIMEOUT, require_tool, wait_for

STARTED = "SELECT pg_postmaster_start_time()"


@pytest.fixture(scope="module")
def site():
    for tool in (str(BIN / "postgres"), "pgbackrest", "restic"):
        require_tool(tool)
    with DiskHosts() as site:
        site.run("secret", "create", "password", input="secret")
        site.apply(
            f"""
            [[service]]
            name = "db"
            mode = "promotable"
            count = 3
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            data = "{site.mounts}/data/db"
            password = {{ secret = "password" }}
            hba = ["host all postgres 10.0.0.0/24 trust"]
            parameters = {{ shared_buffers = "16MB" }}
            """
        )
        primary(site).sql("CREATE TABLE ledger (id int)")
        site.settle()
        yield site


@pytest.fixture(scope="module")
def store(site):
    with S3Store.of(site) as store:
        yield store


def primary(site):
    return site.node(site.replication()["primary"])


def enable(site, store, key=None, url=None, kit="site.kit", check=True):
    arguments = [url or store.url, "--kit", site.dir / kit, "--timeout", "170s"]
    if str(arguments[0]).startswith("https:"):
        arguments += ["--ca-file", store.ca_file]
    return site.run("--yes", "backup", "enable", *arguments, variables=(key or store.key).environment, check=check)


def repository(site):
    return site.ctl("backup", "status", check=False)["repository"]


def backups(site):
    (service,) = site.ctl("backup", "status", check=False)["services"]
    return service


def change(site):
    """Changes the cluster's state and the database. Returns the revision and the WAL segment."""
    site.run("secret", "set", "--create", "other", input=Key().secret)
    revision = max(secret["revision"] for secret in site.ctl("secret", "list")["secrets"])
    return revision, primary(site).sql("INSERT INTO ledger VALUES (1)", "SELECT pg_walfile_name(pg_switch_wal())")


def wait_stored(site, store, revision, segment):
    wait_for(lambda: repository(site)["state_revision"] >= revision, "the state to be saved", 2 * TIMEOUT)
    path = backups(site)["path"]
    wait_for(lambda: any(segment in name for name in store.objects(path)), "the WAL to be archived", 2 * TIMEOUT)


def request(site, store, kind, path, key=None, **fields):
    """Passes a request to `muster use-store`, as an agent does, and returns the response."""
    key, address = key or store.key, site.dir / "store.sock"
    location = {"url": f"{store.url}/prefix", "region": REGION, "ca": store.ca_file.read_text()}
    access = {"location": location, "path": path, "access_key": key.id, "secret_key": key.secret, "password": "p4ss"}
    address.unlink(missing_ok=True)
    with (
        socket.create_server(str(address), family=socket.AF_UNIX) as listener,
        site.client.background([site.binary("muster"), "use-store", address], site.dir / "store.log"),
    ):
        listener.settimeout(TIMEOUT)
        with listener.accept()[0] as program, program.makefile() as response:
            program.sendall(json.dumps({kind: {"access": access, **fields}}).encode())
            program.shutdown(socket.SHUT_WR)
            return json.load(response)


def test_an_unusable_store_is_refused_and_nothing_changes(site, store):
    private = site.dir / "private"
    private.mkdir(mode=0o700)
    cases = [
        (Key(store.key.id), None, "check the store's keys"),
        (store.read_only_key, None, "on n1, n2, n3: cannot write an object"),
        (store.key, f"{store.url}-missing", "create the bucket"),
        (store.key, store.create_locked_bucket(), "cannot list or restore"),
        (store.key, site.dir / "missing", "mount a writable directory"),
        (store.key, site.mounts / "local", "is not shared"),
        (store.key, private, "user postgres cannot write"),
    ]
    for key, url, cause in cases:
        done = enable(site, store, key, url, check=False)
        assert done.returncode != 0 and cause in done.stderr, done.stderr
        assert key.secret not in done.stdout + done.stderr
    assert repository(site) is None
    assert store.objects() == [] and not any(private.iterdir())
    assert {path.name for host in site.nodes for path in (host.disks / "local").iterdir()} == {"lost+found"}


def test_a_deletion_removes_only_its_lineage(site, store):
    for path in ("1/archive/a", "1/config", "10/config"):
        store.write(f"prefix/c/db/{path}", b"data")
    assert "not a lineage" in request(site, store, "delete_lineage", "c/db")["Err"]
    assert "Err" in request(site, store, "delete_lineage", "c/db/1", store.read_only_key)
    for _ in range(2):
        assert request(site, store, "delete_lineage", "c/db/1") == {"Ok": "done"}
    assert store.objects("prefix/c/db") == ["prefix/c/db/10/config"]


def test_the_state_of_the_highest_incarnation_is_fetched_and_only_an_empty_repository_is_created_again(site, store):
    def save(incarnation, file):
        return request(site, store, "save_state", "c/_state", incarnation=incarnation, revision=1, time=1, file=file)

    interrupted = f"prefix/c/_state/keys/{'0' * 64}"
    store.write(interrupted, b"{}")
    assert save(10, "new/") == {"Ok": "done"}
    assert "another cluster was rebuilt" in save(9, "old/")["Err"]
    assert request(site, store, "fetch_state", "c/_state", store.read_only_key) == {"Ok": {"state": "new/"}}
    store.delete("prefix/c/_state/config")
    objects = store.objects()
    assert "config is missing" in save(10, "next")["Err"]
    assert store.objects() == objects and interrupted not in objects


def test_enable_returns_with_a_tested_backup(site, store):
    enable(site, store)
    assert backups(site)["condition"] == "ok"
    assert not [name for name in store.objects() if "_probe" in name]
    site.settle()


def test_a_new_key_needs_no_restart(site, store):
    before = [host.sql(STARTED) for host in site.nodes], backups(site)["path"]
    enable(site, store, store.second_key)
    store.revoke(store.key)
    wait_stored(site, store, *change(site))
    assert ([host.sql(STARTED) for host in site.nodes], backups(site)["path"]) == before


def test_a_job_outlives_its_agent_and_does_not_cause_a_backup_of_the_state(site, store):
    host = primary(site)
    if site.leader() is host:
        site.run("raft", "transfer-leader")
    wait_stored(site, store, *change(site))
    label, saved = backups(site)["last_backup"]["label"], repository(site)["state_revision"]
    store.hang()
    site.run("job", "run", "muster-backup-db")
    wait_for(lambda: site.running_on("muster-backup-db"), "the job to start")
    host.kill_agent()
    store.resume()
    host.start()
    wait_for(lambda: backups(site)["last_backup"]["label"] != label, "the backup to be recorded")
    assert repository(site)["state_revision"] == saved


def test_an_outage_stops_no_service_is_reported_and_ends(site, store):
    store.hang()
    change(site)
    old = primary(site)
    site.run("service", "switchover", "db")
    assert site.settle()[0] is not old
    store.stop()
    changed = change(site)
    wait_for(lambda: repository(site)["failure"], "the failure", 2 * TIMEOUT)
    wait_for(lambda: "cannot save the cluster's state" in site.run("check", check=False).stdout, "the problem")
    store.resume()
    wait_stored(site, store, *changed)
    assert repository(site)["failure"] is None


def test_disable_deletes_nothing_and_ends_the_backups(site, store):
    objects = {name for name in store.objects() if "/locks/" not in name}
    site.ctl("backup", "disable")
    saved = repository(site)["state_revision"]
    change(site)
    done = enable(site, store, store.second_key, kit="other.kit", check=False)
    assert done.returncode != 0 and "another recovery kit" in done.stderr, done
    assert (repository(site)["enabled"], repository(site)["state_revision"]) == (False, saved)
    assert objects <= set(store.objects())


def test_a_directory_works_and_is_not_replaced_when_its_mount_is_missing(site, store):
    directory = site.memory / "shared"
    directory.mkdir()
    enable(site, store, url=directory, kit="directory.kit")
    assert backups(site)["condition"] == "ok"
    site.settle()
    directory.rename(site.memory / "unmounted")
    directory.mkdir()
    change(site)
    wait_for(lambda: "mount the same directory" in (repository(site)["failure"] or ""), "the failure")
    assert not any(directory.iterdir())
