"""Tests of the Terraform provider, with the real `tofu`. They share a cluster; the last test kills a host."""

import os
import secrets
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from cluster import run, service_file
from hosts import Hosts
from support import TIMEOUT, missing, require_tool, wait_for
from terraform import SOURCE, Workspace, go, install, program

PSQL = "/usr/lib/postgresql/15/bin/psql"
AUTOSCALED = 'resources.cpu_millis = 10\nscale = { min = 1, max = 3, metric = "cpu", target = 50 }'
SECRET = """
variable "password" {
  type      = string
  ephemeral = true
}
resource "muster_secret" "password" {
  name             = "%s"
  value_wo         = var.password
  value_wo_version = %d
  restart          = true
  lifecycle { create_before_destroy = true }
}
"""


def replicated(name, count=1, extra="", **options):
    extra = f'count = {count}\nupdate.min_healthy = "0s"\n{extra}'
    return service_file(name, mode="replicated", extra=extra, **options)


def gated(name, gate, **options):
    """Returns a service that is healthy while the file `gate` exists."""
    health = f'[service.task.health]\nexec = ["/usr/bin/test", "-e", "{gate}"]\ninterval = "200ms"\n'
    return replicated(name, **options) + health


def services(hosts):
    return {service["name"]: service for service in hosts.ctl("status")["services"]}


@pytest.fixture(scope="module")
def home():
    program()
    return install()


@pytest.fixture(scope="module")
def hosts(home):
    with Hosts() as started:
        (started.dir / "ca.pem").write_text(started.ctl("cert", "ca")["pem"])
        yield started


@pytest.fixture(scope="module")
def token(hosts):
    return hosts.ctl("user", "create", "tofu", "--role", "operator", "--token")["token"]


@pytest.fixture
def tofu(hosts, home, token):
    return Workspace(hosts, home, token)


def test_the_source_passes_its_linters_and_unit_tests():
    assert run(Path(go("env", "GOROOT"), "bin/gofmt"), "-l", SOURCE).stdout == ""
    go("vet", ".")
    go("tool", "-modfile=tools.mod", "staticcheck", ".")
    go("test", ".")


def test_a_plan_reports_invalid_files_and_settings(hosts, tofu):
    uses_secret = replicated("new") + 'env = { A = { secret = "absent" } }\n'
    tofu.write(uses_secret)
    assert "MU1061" in tofu.run("plan", status=1)
    tofu.write(uses_secret + "comand = 1\n", SECRET % ("absent", 1))
    output = tofu.run("plan", "-var=password=x", status=1)
    assert "MU9003" in output and "comand" in output

    tofu.write(replicated("new"))
    assert "MU2042" in tofu.run("plan", status=1, MUSTER_API_TOKEN="wrong")
    other = tofu.dir / "other.pem"
    key = ["-newkey", "ed25519", "-nodes", "-keyout", tofu.dir / "other.key"]
    run(require_tool("openssl"), "req", "-x509", *key, "-subj", "/CN=other", "-out", other)
    assert "unknown authority" in tofu.run("plan", status=1, MUSTER_CACERT=str(other))


def test_drift_is_undone_and_a_renamed_service_is_removed(hosts, tofu):
    names = ("edited", "scaled", "stopped", "removed")
    tofu.write("".join(map(replicated, names)) + replicated("auto", extra=AUTOSCALED))
    tofu.apply()
    assert [services(hosts)[name]["healthy"] for name in names] == [1] * 4
    hosts.ctl("service", "scale", "auto", "2")
    tofu.assert_empty_plan()

    hosts.apply(replicated("edited", extra="priority = 70") + 'env = { PASSWORD = "hidden" }\n')
    hosts.ctl("service", "scale", "scaled", "2")
    hosts.ctl("service", "stop", "stopped")
    hosts.ctl("service", "remove", "removed")
    output = tofu.run("plan", "-detailed-exitcode", "-out=plan", status=2)
    assert "edited: priority was changed to 70" in output and "scaled: count was changed to 2" in output
    assert "env.PASSWORD was changed" in output and 'hidden"' not in output
    assert "stopped was stopped" in output and "removed was removed" in output

    # The saved plan does not overwrite a change that it did not show.
    hosts.ctl("service", "scale", "scaled", "3")
    assert "changed after the plan" in tofu.apply("plan", status=1)
    assert services(hosts)["scaled"]["wanted"] == 3

    tofu.write("".join(map(replicated, names)) + replicated("renamed"))
    assert "no longer defines auto" in tofu.apply()
    found = services(hosts)
    assert [(found[name]["wanted"], found[name]["state"]) for name in (*names, "renamed")] == [(1, "running")] * 5
    assert found["edited"]["priority"] != 70 and "auto" not in found
    tofu.assert_empty_plan()
    tofu.apply("-destroy")
    assert not {*names, "renamed"} & set(services(hosts))


def test_autoscaling_during_a_removal_does_not_fail_the_apply(hosts, tofu):
    stopping, gate = hosts.dir / "stopping", hosts.dir / "may-stop"
    script = f"trap 'touch {stopping}; until [ -e {gate} ]; do sleep 0.1; done; exit' TERM; sleep 86400 & wait"
    tofu.write(replicated("elastic", extra=AUTOSCALED) + replicated("former", script=script))
    tofu.apply()
    tofu.write(replicated("elastic", extra=AUTOSCALED) + replicated("successor"))
    with tofu.applying() as process:
        wait_for(stopping.exists, "the removal to begin")
        hosts.ctl("service", "scale", "elastic", "2")
        assert "successor" not in services(hosts)
        gate.touch()
        assert process.wait(TIMEOUT) == 0, (tofu.dir / "apply.log").read_text()
    assert services(hosts)["successor"]["healthy"] == 1


def test_canaries_that_await_approval_cause_a_warning(tofu):
    tofu.write(replicated("trial", 2, "update.canary = 1"))
    assert "awaits approval" not in tofu.apply()
    tofu.write(replicated("trial", 2, "update.canary = 1", script="exec sleep 86401"))
    assert "musterctl service rollout resume trial" in tofu.apply()


def test_existing_objects_are_managed_only_after_an_import(hosts, tofu):
    file = "# A comment that the cluster does not store.\n" + replicated("one", extra="priority = 50")
    file += service_file("two", mode="job")
    tofu.write(file)
    tofu.run("plan", "-out=plan")
    hosts.apply(file)
    assert "import ADDRESS one,two" in tofu.apply("plan", status=1)

    hosts.run("secret", "create", "old", input="kept")
    tofu.write(file, 'resource "muster_secret" "old" {\nname = "old"\nvalue_wo = "other"\n}')
    assert "import ADDRESS old" in tofu.apply("-target=muster_secret.old", status=1)
    tofu.run("import", "muster_service_file.app", "one,two")
    tofu.run("import", "muster_secret.old", "old")
    tofu.assert_empty_plan()
    assert hosts.ctl("secret", "set", "old", input="kept")["result"] == "unchanged"

    scoped = hosts.ctl("user", "token", "create", "tofu", "--service", "one", "--service", "two")["token"]
    output = tofu.run("plan", status=1, MUSTER_API_TOKEN=scoped)
    assert "one: priority" in output and "'musterctl service export one two'" in output
    (tofu.dir / "app.toml").write_text(hosts.run("service", "export", "one", "two").stdout)
    tofu.assert_empty_plan(MUSTER_API_TOKEN=scoped)

    hosts.apply(service_file("foreign", mode="job"))
    (tofu.dir / "app.toml").write_text(file + service_file("foreign", mode="job"))
    assert "Error: Services exist already" in tofu.run("plan", "-replace=muster_service_file.app", status=1)
    (tofu.dir / "app.toml").write_text(file)
    before = services(hosts)["one"]["revision"]
    tofu.apply("-replace=muster_service_file.app")
    assert services(hosts)["one"]["revision"] > before


def test_a_secret_is_created_with_its_service_rotated_and_never_stored(hosts, tofu):
    first, second = secrets.token_hex(16), secrets.token_hex(16)
    seen, gate = hosts.dir / "seen", hosts.dir / "readable"
    gate.touch()
    file = gated("reader", gate, script=f"echo $A > {seen}; exec sleep 86400")
    file += '[service.task.exec.env]\nA = { secret = "${name}" }\n'
    (tofu.dir / "app.toml").write_text(file)
    resources = """
        resource "muster_service_file" "app" {
          content = templatefile("app.toml", { name = muster_secret.password.name })
        }
    """
    tofu.configure(resources + SECRET % ("key", 1))
    tofu.variables |= {"TF_LOG": "trace", "TF_LOG_PATH": str(tofu.dir / "trace"), "TF_VAR_password": first}
    tofu.run("plan", "-out=plan")
    tofu.apply("plan")
    wait_for(lambda: seen.read_text().strip() == first, "the first value")
    tofu.variables["TF_VAR_password"] = second
    tofu.assert_empty_plan()

    tofu.configure(resources + SECRET % ("key", 2))
    tofu.apply()
    wait_for(lambda: seen.read_text().strip() == second, "the second value")
    assert "change value_wo_version" in tofu.apply("-replace=muster_secret.password", status=1)
    hosts.run("secret", "set", "key", input="changed")
    assert "the value was changed" in tofu.apply()
    assert hosts.ctl("secret", "set", "key", input=second)["result"] == "unchanged"
    hosts.ctl("secret", "rotate-key")
    tofu.assert_empty_plan()

    stored = tofu.stored_bytes()
    assert b"value_wo_version" in stored
    assert not [text for text in (first, second, tofu.variables["MUSTER_API_TOKEN"]) if text.encode() in stored]

    gate.unlink()
    tofu.configure(resources + SECRET % ("key", 3) + 'provider "muster" { timeout = "2s" }')
    output = tofu.apply(status=1, TF_VAR_password="third")
    assert "The new value is stored" in output and "musterctl service restart SERVICE" in output
    assert hosts.ctl("secret", "set", "key", input="third")["result"] == "unchanged"

    tofu.write(replicated("reader"))
    tofu.apply()
    assert "key" not in [secret["name"] for secret in hosts.ctl("secret", "list")["secrets"]]


def test_values_may_be_unknown_during_the_plan(hosts, tofu):
    (tofu.dir / "app.toml").write_text(replicated("${name}"))
    tofu.configure("""
        resource "terraform_data" "late" { input = { name = "late", url = "https://10.0.0.2:7420" } }
        provider "muster" {
          alias     = "late"
          endpoints = [terraform_data.late.output.url]
        }
        resource "muster_service_file" "unknown_content" {
          content = templatefile("app.toml", terraform_data.late.output)
        }
        resource "muster_service_file" "unknown_cluster" {
          provider = muster.late
          content  = templatefile("app.toml", { name = "later" })
        }
    """)
    tofu.apply()
    assert [services(hosts)[name]["healthy"] for name in ("late", "later")] == [1, 1]


def test_a_failed_apply_shows_the_output_and_replaces_no_running_service(hosts, tofu):
    gate = hosts.dir / "mended"
    tofu.write(replicated("steady") + gated("sick", gate, script="echo no licence $((6 * 7)); exec sleep 86400"))
    (tofu.dir / "timeout.tf").write_text('provider "muster" { timeout = "3s" }')
    output = tofu.apply(status=1)
    assert "MU9005" in output and "no licence 42" in output
    (tofu.dir / "timeout.tf").unlink()
    steady = wait_for(lambda: services(hosts)["steady"]["running"] and services(hosts)["steady"], "steady to run")
    output = tofu.apply(status=1)
    assert "Error: Services exist already" in output and "untaint" in output
    # A plan cannot recognize the replacement if the names differ.
    first = (tofu.dir / "app.toml").read_text()
    tofu.write(replicated("other"))
    output = tofu.apply(status=1)
    assert "Warning: The first apply of this resource failed" in output and "the resource is tainted, and" in output
    assert "other" not in services(hosts)
    tofu.write(first)
    tofu.run("untaint", "muster_service_file.app")
    gate.touch()
    tofu.apply()

    good = (tofu.dir / "app.toml").read_text()
    tofu.write(good.replace("echo no licence $((6 * 7)); exec sleep 86400", "echo bad $((6 * 7)); exit 3"))
    assert "bad 42" in tofu.apply(status=1)
    tofu.run("plan", "-detailed-exitcode", status=2)
    tofu.write(good)
    tofu.apply()
    found = services(hosts)
    assert found["sick"]["healthy"] == 1
    assert found["steady"]["instances"][0]["generation"] == steady["instances"][0]["generation"]


def test_an_interrupted_apply_records_its_services(hosts, tofu):
    tofu.write(replicated("quick") + gated("slow", hosts.dir / "never"))
    with tofu.applying() as process:
        wait_for(lambda: services(hosts)["quick"]["running"], "one of the services to run")
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT) == 1
    assert tofu.state()["resources"][0]["instances"][0]["attributes"]["services"] == ["quick", "slow"]
    tofu.configure("""
        resource "terraform_data" "unknown" { input = file("app.toml") }
        resource "muster_service_file" "app" { content = terraform_data.unknown.output }
    """)
    assert "the resource is tainted, and" in tofu.apply(status=1)
    tofu.run("untaint", "muster_service_file.app")
    tofu.apply("-destroy")
    assert not {"quick", "slow"} & set(services(hosts))


def test_a_scoped_token_reads_and_changes_only_images_and_counts(hosts, tofu):
    def write(count, tag, extra=""):
        # A job that never runs needs no container engine.
        image = f'[[service.task]]\nname = "main"\ncontainer.image = "localhost/app:{tag}"\n'
        container = f'[[service]]\nname = "image"\nmode = "job"\n{image}'
        source = 'data "muster_service" "web" {\nname = "web"\ndepends_on = [muster_service_file.app]\n}\n'
        output = 'output "ports" { value = data.muster_service.web.endpoints[*].ports.http }'
        port = 'port = [{ name = "http", port = 8080, drain = "0s" }]\n'
        tofu.write(container + replicated("web", count, port + extra), source + output + SECRET % ("web-key", 1))

    def scoped(*options):
        return hosts.ctl("user", "token", "create", "tofu", "--service", "web", *options)["token"]

    tofu.variables["TF_VAR_password"] = "x"
    write(1, 1)
    tofu.apply()
    assert "MU1087" in tofu.run("plan", status=1, MUSTER_API_TOKEN=scoped())
    reader = scoped("--service", "image")
    tofu.assert_empty_plan(MUSTER_API_TOKEN=reader)

    deployer = scoped("--service", "image", "--allow", "set-image,scale", "--max-count", "2")
    write(2, 2, "priority = 70")
    assert "web: priority" in tofu.run("plan", status=1, MUSTER_API_TOKEN=deployer)
    write(2, 2)
    assert "MU1087" in tofu.run("plan", status=1, MUSTER_API_TOKEN=reader)
    tofu.apply(MUSTER_API_TOKEN=deployer)
    assert tofu.state()["outputs"]["ports"]["value"] == [8080, 8080]
    assert "localhost/app:2" in hosts.run("service", "export", "image").stdout
    tofu.assert_empty_plan()
    hosts.ctl("service", "stop", "web")
    assert "cannot start the stopped service web" in tofu.run("plan", status=1, MUSTER_API_TOKEN=deployer)


def test_destroying_a_database_keeps_its_rows(hosts, tofu):
    if not os.path.exists(PSQL):
        missing("PostgreSQL 15 is not installed")
    hosts.dir.chmod(0o755)
    (hosts.dir / "pg").mkdir()
    shutil.chown(hosts.dir / "pg", "postgres")
    file = f"""
        [[service]]
        name = "db"
        mode = "promotable"
        count = 2
        port = [{{ name = "sql", port = 5432, publish = 15432 }}]
        [[service.task]]
        name = "server"
        [service.task.postgres]
        version = 15
        data = "{hosts.dir}/pg/$${{MUSTER_NODE}}"
        password = {{ secret = "${{secret}}" }}
        hba = ["host all postgres 10.0.0.0/24 trust"]
        parameters = {{ shared_buffers = "16MB" }}
    """
    (tofu.dir / "app.toml").write_text(file)
    resources = """
        resource "muster_service_file" "db" {
          content = templatefile("app.toml", { secret = muster_secret.password.name })
        }
        data "muster_service" "db" { name = muster_service_file.db.services[0] }
        output "db" { value = data.muster_service.db }
    """
    tofu.configure(resources + SECRET % ("db-password", 1))
    password = tofu.variables["TF_VAR_password"] = secrets.token_hex(16)
    tofu.apply()
    output, replication = tofu.state()["outputs"]["db"]["value"], hosts.ctl("service", "show", "db")["replication"]
    for field in set(output) - {"name", "endpoints"}:
        assert output[field] == replication[field]
    assert [each["node"] for each in output["endpoints"] if each["role"] == "primary"] == [replication["primary"]]
    assert password.encode() not in tofu.stored_bytes()

    def sql(statement):
        target = tofu.state()["outputs"]["db"]["value"]["connection_string"]
        return hosts.client.run(PSQL, "-XAtq", f"{target} user=postgres", "-c", statement).stdout.strip()

    sql("CREATE TABLE orders AS SELECT 42")
    tofu.apply("-destroy")
    assert "db" not in services(hosts)
    assert "db-password" not in hosts.run("secret", "list").stdout
    again = file.replace("count = 2", "count = 1") + f'adopt = "{replication["primary"]}"\n'
    (tofu.dir / "app.toml").write_text(again)
    tofu.apply()
    assert sql("TABLE orders") == "42"
    tofu.apply("-destroy")


def test_an_apply_survives_the_loss_of_the_leader_that_it_uses(hosts, tofu):
    leader, gate = hosts.leader(), hosts.dir / "open"
    nodes = sorted(hosts.nodes, key=lambda node: node is not leader)
    tofu.variables["MUSTER_URLS"] = " ".join(f"https://{node.address}" for node in nodes)
    tofu.write(gated("survivor", gate))
    with tofu.applying() as process:
        revision = wait_for(lambda: services(hosts)["survivor"]["revision"], "the service to exist")
        assert process.poll() is None
        # The connection is not reset, so the agent seems to hang.
        leader.kill()
        gate.touch()
        try:
            assert process.wait(2 * TIMEOUT) == 0
        except (AssertionError, subprocess.TimeoutExpired) as error:
            error.add_note((tofu.dir / "apply.log").read_text())
            raise
    survivor = services(hosts)["survivor"]
    assert (survivor["healthy"], survivor["revision"]) == (1, revision)
    tofu.assert_empty_plan()
