"""Deploys a Compose project with `service apply`.

The short tests have one host with both engines. The long one has three hosts with systemd, which `setup` has formed.
"""

import contextlib
import itertools
import os
import re
import shlex
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from cluster import environment, run
from compose_project import PASSWORD, variables, write_project
from engines import IMAGE, SOCKETS, engines, private_mounts
from hosts import Hosts
from routes import fetch, require_haproxy
from ssh_hosts import MIRRORED, build_package, debian_hosts
from support import REPOSITORY, binary, require_tool, wait_for
from systemd_host import DIRECTORY, TAG, hosts, shell
from test_rented_servers import CLIENT, SERVERS, certificate_authority, follow, rent_servers

SITE = "www.example.com"
PG_DUMP = "/usr/lib/postgresql/15/bin/pg_dump"


class Site:
    """One host, and a project on the same machine."""

    def __init__(self, cluster, clients, directory):
        self.cluster, self.host, self.project = cluster, cluster.nodes[0], directory / "shop"
        self.programs = directory / "bin"
        self.programs.mkdir()
        for name, words in clients.items():
            line = shlex.join(self.host.namespace.command("env", f"PATH={os.environ['PATH']}", *words))
            (self.programs / name).write_text(f'#!/bin/sh\nexec {line} "$@"\n')
            (self.programs / name).chmod(0o755)
        write_project(self.project, SITE, "none")

    def ctl(self, *arguments, status=0):
        """Runs musterctl in the project, and returns both outputs."""
        env = environment() | {"PATH": f"{self.programs}:{os.environ['PATH']}"}
        command = self.cluster.command(*arguments)
        done = subprocess.run(command, cwd=self.project, env=env, capture_output=True, text=True, timeout=300)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def apply(self, *arguments, status=0):
        return self.ctl("service", "apply", "-f", "compose.yaml", *arguments, status=status)

    def get(self, path, name=SITE):
        response = fetch(self.cluster, self.host.ip, name, path)
        assert response.status == 200, response
        return response.body.decode()

    def log(self, service):
        return self.ctl("service", "logs", service, "--all-hosts", "--tail=5000")

    def images(self, engine):
        return run(self.programs / engine, "images", "--format", "{{.Repository}}:{{.Tag}}").stdout


@contextlib.contextmanager
def running_site(directory, engine):
    for program in ("/usr/lib/postgresql/15/bin/postgres", "redis-server", "mariadbd"):
        require_tool(program)
    require_haproxy()
    with private_mounts():
        shutil.copytree(REPOSITORY / "deploy/roles", directory / "lib/muster/roles")
        run("mount", "-t", "overlay", "-o", f"lowerdir={directory}/lib:/usr/lib", "none", "/usr/lib")
        for name, user in {"postgresql": "postgres", "redis": "redis", "mariadb": "mysql"}.items():
            run("mount", "--mkdir", "-t", "tmpfs", "-o", f"uid={user},mode=755", "none", f"/var/lib/{name}")
        config = '[balancer]\nlisten = ["127.0.0.1"]\n'
        with Hosts(nodes=1, config=config) as cluster, engines(cluster.nodes[0].namespace, directory) as clients:
            if engine == "docker":
                Path(SOCKETS["podman"]).unlink()
            yield Site(cluster, clients, directory)


@contextlib.contextmanager
def requests_without_failure(request):
    """Repeats a request until the end of the block."""
    stop, failures, count = threading.Event(), [], itertools.count()

    def repeat():
        while not stop.wait(0.1):
            try:
                request(next(count))
            except Exception as error:
                failures.append(error)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert not failures
    assert next(count) > 0


@pytest.mark.parametrize("engine", ["podman", pytest.param("docker", marks=pytest.mark.long)])
def test_a_project_is_built_deployed_and_released_without_a_restart_of_the_rest(tmp_path, engine):
    with running_site(tmp_path, engine) as site:
        planned = site.ctl("service", "plan", "-f", "compose.yaml", status=2)
        assert "pg_dump" in planned
        assert not site.cluster.ctl("secret", "list")["secrets"]

        said = planned + site.apply("--timeout", "3m")
        assert (site.get("/add/1"), site.get("/version")) == ("1", "1 hello")
        assert PASSWORD not in said + site.ctl("service", "export")
        assert "changed" not in site.apply().replace("unchanged", "").replace("changed: ", "")
        site.ctl("service", "plan", "-f", "compose.yaml")

        (site.project / "app/version").write_text("2")
        with requests_without_failure(lambda number: site.get(f"/add/{number}") and site.get("/search")):
            site.apply("--timeout", "3m")
        assert site.get("/version") == "2 hello"
        log = wait_for(lambda: "worker starts with 2" in site.log("shop") and site.log("shop"), "the new worker")
        assert (log.count("search starts"), log.count("note ends")) == (1, 1), log

        broken = "services: { worker: { entrypoint: [/usr/bin/false] } }"
        (site.project / "compose.override.yaml").write_text(broken)
        assert "compose.override.yaml is not read" in site.ctl("service", "validate", "-f", "compose.yaml")
        assert "the rollout of shop is paused" in site.apply("-f", "compose.override.yaml", "--timeout", "3m", status=1)
        (site.project / "compose.override.yaml").unlink()

        # The worker keeps crashing until the web container has been updated.
        (site.project / ".env").write_text(variables(SITE, "none", "second-password"))
        site.apply("--timeout", "3m")
        assert "1" in site.get("/items").split()

        # An image stays while it has the builder's name, and here the builder may also be the host's engine.
        run(site.programs / "docker", "rmi", "localhost/shop-web", "localhost/shop-search")
        site.ctl("service", "remove", "shop-web", "shop", "--yes")
        wait_for(lambda: "muster-pushed" not in site.images(engine), "the removal of the images", 90)


def test_pushed_images_mariadb_the_superuser_and_the_names_and_ports_of_other_projects(tmp_path):
    text = f"""services:
      web:
        image: pushed:1
        command: [httpd, -f, -p, "80"]
        ports: ["8080:80"]
        volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro]
      my:
        image: mariadb
        command: --innodb-buffer-pool-size=16M
        environment: {{ MARIADB_DATABASE: a_b, MARIADB_USER: app, MARIADB_PASSWORD: "it's" }}
        x-muster: {{ managed: true }}
      pg:
        image: postgres:15
        environment: {{ POSTGRES_DB: app, POSTGRES_PASSWORD: {PASSWORD} }}
        x-muster: {{ managed: true }}
    """
    with running_site(tmp_path, "podman") as site:
        (site.project / "compose.yaml").write_text(text.replace("postgres:15", "postgres:13"))
        assert "--with postgresql-13" in site.apply(status=78)
        assert not site.cluster.ctl("secret", "list")["secrets"]
        (site.project / "compose.yaml").write_text(text)

        run(site.programs / "podman", "build", "--tag=foreign:1", "--arch=s390x", site.project / "search")
        assert "build it with --platform" in site.ctl("image", "push", "foreign:1", status=1)
        run(site.programs / "docker", "tag", IMAGE, "pushed:1")
        assert "copying" in site.ctl("image", "push", "pushed:1")
        assert "copying" not in site.ctl("image", "push", "pushed:1")
        said = site.apply("--timeout", "3m")
        assert "port 8080 is open only on private addresses" in " ".join(said.split())

        def inside(*command, input=""):
            return site.cluster.run("service", "exec", "shop", "--", *command, input=input).stdout.strip()

        mariadb = ["/usr/bin/mariadb", "--no-defaults", "-N", "-hmy", "-uapp", "-pit's", "a_b", "-e"]
        assert inside(*mariadb, "CREATE TABLE t (a INT); INSERT INTO t VALUES (7); SELECT a FROM t") == "7"
        psql = ["/usr/lib/postgresql/15/bin/psql", "-XAtq", f"postgres://postgres:{PASSWORD}@pg/app", "-c"]
        assert inside(*psql, "CREATE TABLE t (); SELECT user") == "postgres"

        # The printed commands move data. Each database stands in for its own container.
        dumps = {"my": (mariadb[0] + "-dump", "--no-defaults", *mariadb[3:-1]), "pg": (PG_DUMP, "-Fc", psql[2])}
        for name, dump in dumps.items():
            client = mariadb if name == "my" else psql
            site.ctl("service", "exec", "shop", "--", "sh", "-c", f"{shlex.join(dump)} >/tmp/dump")
            inside(*client, "DROP TABLE t")
            read = site.cluster.command("service", "exec", "shop", "--", "cat", "/tmp/dump")
            load = site.cluster.command(*shlex.split(re.search(f"musterctl (service exec shop-{name} .*)", said)[1]))
            run("sh", "-c", f"{shlex.join(read)} | {shlex.join(load)}")
            assert inside(*client, "SELECT count(*) FROM t") == ("1" if name == "my" else "0")

        (site.project / "compose.yaml").write_text(text.replace("  web:", "  web:\n        deploy: { replicas: 2 }"))
        assert "'musterctl service remove shop' first" in " ".join(site.apply(status=78).split())
        managed = "services: { web: { image: redis, x-muster: { managed: true } } }"
        (site.project / "compose.yaml").write_text(managed)
        assert "shop-web starts EMPTY" in site.ctl("service", "plan", "-f", "compose.yaml", status=2)

        (site.project / "compose.yaml").write_text(text)
        (site.project / "other.env").write_text("COMPOSE_PROJECT_NAME=shop-pg\n")
        assert "which belongs to project shop" in site.apply("--env-file", "other.env", status=78)
        (site.project / "compose.yaml").write_text(text[: text.index("      my:")])
        (site.project / "other.env").write_text("COMPOSE_PROJECT_NAME=staging\n")
        assert "another service had port 8080" in " ".join(site.apply("--env-file", "other.env").split())
        site.apply("--prune", "--yes")
        assert [each["name"] for each in site.cluster.ctl("status")["services"]] == ["shop", "staging"]


def test_the_files_of_the_documentation_are_valid(tmp_path):
    for page in ("README.md", "docs/tutorials/compose.md"):
        [text] = re.findall(r"^```yaml\n(.*?)^```", (REPOSITORY / page).read_text(), re.DOTALL | re.MULTILINE)
        (tmp_path / "compose.yaml").write_text(text)
        (tmp_path / ".env").write_text(variables(SITE, "acme"))
        run(require_tool("docker-compose"), "--project-directory", tmp_path, "config", "--quiet")
        assert not run(binary("musterctl"), "service", "validate", "-f", tmp_path / "compose.yaml").stderr


def visit(path, server="h1", name=SITE):
    address = f"203.0.113.{server[1]}"
    url = f"https://{name}{path}" if name == SITE else f"http://{name}{path}"
    return shell(f"curl -fsS --max-time 30 --connect-to ::{address}: {url}", CLIENT)


@pytest.mark.long
@pytest.mark.parametrize("engine", ["docker", "podman"])
def test_three_hosts_serve_a_project_through_a_release_and_a_crash_beside_its_staging_copy(
    engine, tmp_path, monkeypatch
):
    monkeypatch.setenv("HOSTS_ENGINE", "1")
    package = build_package(tmp_path)
    packages = f"{MIRRORED} redis-server docker.io podman"
    with debian_hosts([*SERVERS, CLIENT], packages) as operator, contextlib.ExitStack() as stack:
        rent_servers(operator, package)
        project = DIRECTORY / CLIENT / "home/admin/shop"
        write_project(project, SITE, "acme")
        install = "apt-get update -qq; apt-get install -qq --no-install-recommends"
        legacy = "for name in iptables ip6tables; do update-alternatives --set $name /usr/sbin/$name-legacy; done"
        shell(f"{install} iptables; {legacy}; {install} docker.io /home/admin/muster_*.deb", CLIENT)
        shell("adduser admin docker", CLIENT)
        for server in SERVERS:
            # These hosts have no controllers for limits, and a lower limit for open files than Podman's default.
            settings = '[containers]\npids_limit = 0\ndefault_ulimits = ["nofile=16384:16384", "nproc=16384:16384"]\n'
            (DIRECTORY / server / "etc/containers").mkdir(exist_ok=True)
            (DIRECTORY / server / "etc/containers/containers.conf").write_text(settings)

        servers = " ".join(f"root@203.0.113.{server[1]}" for server in SERVERS)
        follow(f"musterctl setup {servers} --package muster_*.deb --wireguard --with {engine},haproxy,postgresql,redis")
        stack.enter_context(certificate_authority(tmp_path))
        follow("musterctl cluster set acme.accept_terms=true")
        apply = "musterctl service apply -f shop/compose.yaml --timeout 5m"
        assert follow(apply).count("copying localhost/muster-pushed/") == 2 * len(SERVERS)
        assert wait_for(lambda: visit("/version"), "the certificate") == "1 hello"

        (project / "staging.env").write_text(variables("staging.test", "none") + "COMPOSE_PROJECT_NAME=staging\n")
        follow(f"{apply} --env-file shop/staging.env")
        visit("/add/999999", name="staging.test")

        stored = []
        (project / "app/version").write_text("2")
        with requests_without_failure(lambda number: visit(f"/add/{number}") and stored.append(str(number))):
            follow(apply)
        assert (visit("/version"), visit("/version", name="staging.test")) == ("2 hello", "1 hello")

        primary = re.search(r"^primary +(h\d)", follow("musterctl service show shop-db"), re.MULTILINE)[1]
        survivor = next(server for server in SERVERS if server != primary)
        run("ip", "-n", f"{TAG}-switch", "link", "set", primary, "down")
        hosts("off", primary)
        wait_for(lambda: visit("/add/-1", survivor), "a write after the failover", 120)
        items = set(wait_for(lambda: visit("/items", survivor), "the items").split())
        assert items >= {*stored, "-1"} and "999999" not in items

        (project / "app/version").write_text("3")
        assert "services do not move there" in " ".join(follow(f"{apply} --detach").split())
        run("ip", "-n", f"{TAG}-switch", "link", "set", primary, "up")
        hosts("on", primary)
        lacking = f"cannot run on {primary}, for lack of the image"
        wait_for(lambda: lacking in " ".join(follow("musterctl check || true").split()), "the problem", 120, 3)
        follow(apply)
        wait_for(lambda: follow("musterctl check"), "a healthy cluster", 180, 3)
