"""Gives a marked secret to everything that takes one, makes it fail, and searches all that Muster shows for the marks.

The failing programs print their secrets wherever Muster reads their output. What a task writes to its own log is not
Muster's to hide, so only the control and the resource agent write a mark there.
"""

import base64
import contextlib
import http.client
import itertools
import json
import re
import shutil
import urllib.parse
from pathlib import Path

import pytest

from acme_ca import Ca
from api_support import operations
from cluster import run
from engines import IMAGE, SOCKETS, engines, private_mounts
from hosts import CLIENT_IP, Hosts
from leaks import Reader, body_schema, expand, new_mark, query_parameters, search
from routes import Authority, require_haproxy
from s3_store import Key, S3Store
from support import REPOSITORY, TIMEOUT, arguments_of, binary, require_tool, wait_for
from webhook_receiver import Receiver

POSTGRES = Path("/usr/lib/postgresql/15/bin")
DNS_PROVIDER = "nsupdate"
DASHBOARD = ("127.0.0.1", 7422)
CONFIG = f'[ui]\nlisten = "{DASHBOARD[0]}:{DASHBOARD[1]}"\n[log]\nlevel = "info,muster=trace"\n'
# Follows each mark, so that the value has to be quoted or escaped in most places.
SUFFIX = "/+=&'x"
FORMATS = ("table", "wide", "json")
NEEDS_ATTENTION, USAGE_ERROR = 2, 64
RUNNING = '"kind": ?"InstanceRunning"'
SLEEP = ["/bin/sleep", "86400"]
# They record the secrets that they get in the file `received`. Those that Muster's scripts call also fill `arguments`.
PROGRAMS = {
    # Prints the variable TOKEN and the files in its arguments.
    "refuse": 'echo "refused $TOKEN" $(cat "$@" /dev/null) | tee -a {dir}/received >&2; exit 1',
    "refuse-silently": '{dir}/refuse "$@" 2>/dev/null',
    "refuse-later": "mkdir {dir}/has-run || exec {dir}/refuse",
    "refuse-arguments": 'TOKEN="$*" exec {dir}/refuse',
    "refuse-environment": 'TOKEN=$(env | tr "\\n" " ") exec {dir}/refuse',
    "provider": "exec {dir}/refuse",
    "fence": "grep password | {dir}/refuse -",
    # The built-in providers find these instead of the real clients, and so reach no network.
    "clients/curl": 'echo "$0 $*" >>{dir}/arguments; exec {dir}/refuse -',
    "clients/aws": 'echo "$0 $*" >>{dir}/arguments; TOKEN=$AWS_SECRET_ACCESS_KEY exec {dir}/refuse',
    "clients/dig": 'echo "$0 $*" >>{dir}/arguments; echo ";; status: NXDOMAIN; flags: qr aa"',
    "clients/nsupdate": 'echo "$0 $*" >>{dir}/arguments; TOKEN=$TSIG_KEY exec {dir}/refuse',
}
# The keys of the API's requests that take a secret. `World` uses each.
API_KEYS = {"putFenceDevice.secret", "putHook.secret"}
# The sources that may show a mark.
ALLOWED = {
    # The operator who runs a command beside a task gets its output, as with `service exec`.
    "reloads": "musterctl service reload reloads",
    # The resource agent writes its exit reason to its own log.
    "ocf": "musterctl service logs .*|GET /(v1|ui)/services/ocf/logs|file n2/data/logs/ocf/.*",
    # Only administrators can read the schedule, whose arguments are not stored as secrets.
    "backup argument": "musterctl (snapshot|backup) status .*|GET /v1/snapshots|GET /ui/backups|n1 processes",
    # The operator has put this into a command line, which exists for a moment at each attempt.
    "hook argument": "n1 processes",
}


class World:
    """A cluster in which everything that has a secret fails. The leader is n1, and most tasks run on n2."""

    def __init__(self, hosts, receiver, s3):
        self.hosts, self.receiver, self.s3 = hosts, receiver, s3
        self.kit = hosts.dir / "site.kit"
        self.dir = hosts.dir / "programs"
        self.control = new_mark()
        # By the name of their secret, or by their purpose.
        self.marks = {}
        # The marks that a program must have recorded.
        self.delivered = set()
        self.secrets = []
        self.services = []
        # Services that `apply` refuses.
        self.refused = []
        # A pattern for each service, which its status, its history or its log matches once it has failed.
        self.failures = {}
        self.texts = {}

    def ctl(self, *arguments, succeeds=True, **options):
        """Runs `musterctl`, and keeps its output. With `succeeds=None`, any exit status is accepted."""
        done = self.hosts.run("--yes", *arguments, check=succeeds is True, **options)
        assert succeeds is not False or done.returncode != 0, (arguments, done.stdout)
        source = f"musterctl {' '.join(map(str, arguments))}"
        self.texts[source] = self.texts.get(source, "") + done.stdout + done.stderr
        return done

    def mark(self, name, delivered=True):
        assert name not in self.marks
        self.marks[name] = new_mark()
        self.delivered |= {name} if delivered else set()
        return self.marks[name]

    def store(self, name, value):
        self.ctl("secret", "create", name, input=value)
        self.secrets.append(name)
        return {"secret": name}

    def secret(self, name, prefix="", **options):
        return self.store(name, prefix + self.mark(name, **options) + SUFFIX)

    def file(self, name, path="token", text="{}", **keys):
        """Returns a template with a new secret."""
        self.secret(name)
        return {"path": path, "secrets": [name], "content": text.replace("{}", f'{{{{ secrets["{name}"] }}}}'), **keys}

    def program(self, name):
        return str(self.dir / name)

    def write_programs(self):
        wrappers = {
            f"postgres/{each.name}": f'echo "$0 $*" >>{{dir}}/arguments; exec {each} "$@"'
            for each in POSTGRES.iterdir()
        }
        # The primary rejects the standby's password once.
        wrappers["postgres/pg_basebackup"] = (
            'echo "$PGPASSWORD" >>{dir}/received; '
            'mkdir {dir}/../databases/has-run && export PGPASSWORD="$PGPASSWORD-wrong"; '
            + wrappers["postgres/pg_basebackup"]
        )
        for name, script in (PROGRAMS | wrappers).items():
            path = self.dir / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"#!/bin/sh\n{script.replace('{dir}', str(self.dir))}\n")
            path.chmod(0o755)
        for name in ("received", "arguments"):
            (self.dir / name).touch()
            (self.dir / name).chmod(0o666)
        self.hosts.dir.chmod(0o755)
        (self.hosts.dir / "databases").mkdir()
        shutil.chown(self.hosts.dir / "databases", "postgres")

    def service(self, name, failure, *tasks, **keys):
        assert not re.search(failure, json.dumps(tasks)), "the spec would match"
        self.failures[name] = failure
        defaults = {"placement": {"require": ["node == n2"]}}
        defaults |= {} if keys.get("mode") == "job" else {"restart": {"attempts": 1, "backoff": "10m..10m"}}
        named = [{"name": f"task{index}", **task} for index, task in enumerate(tasks)]
        self.services.append({"name": name, "task": named, **defaults, **keys})

    def exec(self, name, command, delivered=True, **keys):
        return {"command": command, "env": {"TOKEN": self.secret(name, delivered=delivered)}, **keys}

    def add_processes(self):
        refuse, silent = self.program("refuse"), self.program("refuse-silently")
        self.service("exits", "status 1", {"exec": self.exec("exits", [silent])})
        self.service("absent", "no such file", {"exec": self.exec("absent", ["/absent"], delivered=False)})
        self.service("job", "status 1", {"exec": self.exec("job", [silent])}, mode="job")
        health = {"exec": [self.program("refuse-later")], "failures": 1, "timeout": "1m"}
        self.service("unhealthy", "status 1", {"exec": self.exec("unhealthy", SLEEP), "health": health})
        self.service("reloads", RUNNING, {"exec": self.exec("reloads", SLEEP, reload=[refuse])})
        file = self.file("invalid-file", validate=[refuse, "{file}"])
        self.service("invalid", "refused", {"exec": self.exec("invalid", SLEEP), "files": [file]})
        self.secret("unrendered", delivered=False)
        file = {"path": "token", "secrets": ["unrendered"], "content": '{{ secrets["unrendered"] | int }}'}
        self.service("unrendered", "cannot render", {"exec": {"command": SLEEP}, "files": [file]})
        # A virtual IP takes no secret, but fails an instance that has one. The client has this address.
        holder = {"exec": self.exec("vip", SLEEP, delivered=False)}
        self.service("vip", "could not be started", holder, {"vip": {"address": CLIENT_IP, "conflict_check": True}})
        control = ["/bin/sh", "-c", "echo $0; sleep 86400; :", self.control]
        self.service(self.control, RUNNING, {"exec": {"command": control}})
        # An agent reliably logs only the instances of its own host.
        self.service(f"{self.control}-n1", RUNNING, {"exec": {"command": SLEEP}}, placement={"require": ["node == n1"]})

    def add_unit_and_resource_agent(self):
        variables, unit = self.hosts.dir / "unit.env", self.hosts.dir / "failing.service"
        start = f"ExecStartPre={self.program('refuse-silently')}\nExecStart=/absent ${{TOKEN}}"
        unit.write_text(f"[Service]\nEnvironmentFile={variables}\n{start}\n")
        file = self.file("unit", str(variables), 'TOKEN="{}"\n')
        self.service("unit", "status 1", {"unit": {"name": str(unit)}, "files": [file]})

        # Only the agents and this thread see the mount.
        run("mount", "--mkdir", "-t", "tmpfs", "none", "/usr/lib/ocf/resource.d")
        agent = Path("/usr/lib/ocf/resource.d/test/failing")
        agent.parent.mkdir()
        parameters = '<parameters><parameter name="config"><content type="string"/></parameter></parameters>'
        agent.write_text(
            f"#!/bin/sh\ncase $1 in\n"
            f"meta-data) echo '<resource-agent name=\"failing\">{parameters}<actions/></resource-agent>' ;;\n"
            f'start) echo "ocf-exit-reason:$({self.program("refuse")} "$OCF_RESKEY_config" 2>&1)" >&2; exit 1 ;;\n'
            f"monitor) exit 7 ;;\nesac\n"
        )
        agent.chmod(0o755)
        ocf = {"agent": "test:failing", "parameters": {"config": "${MUSTER_FILES}/token"}}
        self.service("ocf", "status 1: refused", {"ocf": ocf, "files": [self.file("ocf")]})

    def add_containers(self):
        for engine in SOCKETS:
            common = {"image": IMAGE, "engine": engine, "network": "none", "volumes": [f"{self.dir}:{self.dir}"]}
            self.secret(engine)
            container = {**common, "command": SLEEP, "secrets": {"token": engine}}
            container["env"] = {"TOKEN": self.secret(f"{engine}-variable")}
            container["registry_login"] = self.secret(f"{engine}-login", "ann:", delivered=False)
            password = self.secret(f"{engine}-link", delivered=False)
            container["links"] = [{"host": "cache", "port": 6379, "to": 16390, "redis_password": password}]
            health = {"exec": [self.program("refuse"), "/run/secrets/token"], "timeout": "1m"}
            self.service(engine, "status 1", {"container": container, "health": health})
            self.secret(f"{engine}-absent", delivered=False)
            container = {**common, "command": ["/absent"], "secrets": {"token": f"{engine}-absent"}}
            self.service(f"{engine}-absent", "no such file", {"container": container})

    def add_claims(self):
        def claim(name, provider, host, variable, prefix="", **env):
            env |= {variable: self.secret(name, prefix), "PATH": f"{self.dir}/clients:/usr/bin:/bin"}
            keys = {"provider": provider, "env": env, "hosts": {"n2": host}, "start_wait": "1s"}
            self.service(name, "refused", {"claim": keys})

        claim("claim", self.program("provider"), "1", "TOKEN")
        claim("hetzner", "hetzner", "1", "HCLOUD_TOKEN", FLOATING_IP="1")
        claim("aws-eip", "aws-eip", "eni-1", "AWS_SECRET_ACCESS_KEY", ALLOCATION_ID="eipalloc-1")
        route = {"ROUTE_TABLE_ID": "rtb-1", "DESTINATION": "10.0.0.51/32"}
        claim("aws-route", "aws-route", "eni-1", "AWS_SECRET_ACCESS_KEY", **route)
        record = {"DNS_SERVER": "127.0.0.1", "DNS_NAME": "shop.test"}
        claim("nsupdate", "nsupdate", "10.0.0.2", "TSIG_KEY", "hmac-sha256:key:", **record)

    def add_databases(self):
        data = f"{self.hosts.dir}/databases/${{MUSTER_NODE}}"
        commands = dict.fromkeys(("status", "position", "promote", "follow"), [self.program("refuse")])
        task = {"exec": self.exec("role", SLEEP), "role": {"data": f"{data}-role", **commands}}
        self.service("role", "refused", task, mode="promotable", count=1)
        # Their users do not own the parent of the data directories.
        for engine, port in {"redis": 6390, "valkey": 6391, "mariadb": 3310}.items():
            keys = {"password": self.secret(engine, delivered=False), "data": f"{data}-{engine}", "port": port}
            keys |= {"user": "redis"} if engine == "valkey" else {}
            if engine == "mariadb":
                keys["database"] = {"name": "app", "password": self.secret("account", delivered=False)}
            self.service(engine, "Permission denied", {engine: keys}, mode="promotable", count=1)
        tls = {"authority": self.secret("authority", delivered=False)}
        keys = {"bin": self.program("postgres"), "data": f"{data}-tls", "port": 5441, "tls": tls}
        keys |= {"password": self.secret("tls-replication", delivered=False)}
        self.service("tls", "is not a key for TLS", {"postgres": keys}, mode="promotable", count=1)
        postgres = {
            "bin": self.program("postgres"),
            "data": f"{data}-postgres",
            "password": self.secret("replication"),
            "superuser_password": self.secret("superuser", delivered=False),
            "databases": {
                "APP": {
                    "password": self.secret("owner", delivered=False),
                    "alternate_password": self.secret("alternate", delivered=False),
                }
            },
            "hba": ["host all postgres 10.0.0.0/24 scram-sha-256"],
            "parameters": {"shared_buffers": "16MB", "log_statement": "all"},
            # Its output goes to the task's log.
            "archive_command": "env; exit 1",
            "restore_command": "env; exit 1",
        }
        failure = "password authentication failed"
        self.service("postgres", failure, {"postgres": postgres}, mode="promotable", count=2, placement={})

    def enable_backups(self):
        """PostgreSQL gets a tested backup, and the dumps of Redis fail."""
        wrong, arguments = Key(), [*self.s3.enable_arguments(self.kit), "--detach"]
        self.ctl(*arguments, variables=wrong.environment, succeeds=False)
        self.ctl(*arguments, variables=self.s3.key.environment)
        self.marks |= {"backup: wrong ID": wrong.id, "backup: wrong key": wrong.secret}
        kit = dict(re.findall(r"^(\w+) = (.*)$", self.kit.read_text(), re.MULTILINE))
        for name in ("access_key", "secret_key", "state_password", "private_key"):
            self.marks[f"backup: {name}"] = kit[name][-20:]
        data, script = f"{self.hosts.dir}/databases/${{MUSTER_NODE}}", str(REPOSITORY / "deploy/roles/redis")
        postgres = {"bin": self.program("postgres"), "data": f"{data}-saved", "port": 5440}
        postgres |= {"password": self.secret("saved", delivered=False), "parameters": {"shared_buffers": "16MB"}}
        self.service("saved", RUNNING, {"postgres": postgres}, mode="promotable", count=1)
        role = {verb: [script, verb] for verb in ("status", "position", "promote", "follow", "load")}
        role |= {"data": f"{data}-dumped", "dump": [self.program("refuse-environment")]}
        server = {"command": [script, "server"], "env": {"REDIS_PASSWORD": self.secret("dumped")}}
        self.service("dumped", RUNNING, {"exec": server, "role": role}, mode="promotable", count=1)

    def fail_backups(self):
        def has_results():
            rows = {row["service"]: row for row in self.hosts.ctl("backup", "status", check=False)["services"]}
            assert rows["saved"]["last_test"] and "role.dump" in rows["dumped"]["reason"], rows
            return True

        wait_for(has_results, "the first backups", 3 * TIMEOUT)
        # Only the runner's configuration in memory has the password of the lineage.
        for pid in self.hosts.nodes[1].namespace.pids():
            with contextlib.suppress(OSError):
                for path in Path(f"/proc/{pid}/fd").iterdir():
                    with contextlib.suppress(OSError):
                        content = path.read_bytes() if str(path.readlink()).startswith("/memfd:") else b""
                        if found := re.search(rb"cipher-pass=(\w{20})", content):
                            self.marks["backup: lineage password"] = found[1].decode()
        assert "backup: lineage password" in self.marks
        self.s3.revoke(self.s3.key)
        self.ctl("job", "run", "muster-backup-saved", "--wait", succeeds=False)
        self.ctl("service", "restore", "saved", succeeds=False)
        self.ctl("service", "restore", "saved", "--as", "copy", "--kit", self.kit, succeeds=False)
        damaged = self.hosts.dir / "damaged.kit"
        damaged.write_text(self.kit.read_text().replace("_key = ", "_key "))
        self.ctl("service", "restore", "saved", "--as", "copy", "--kit", damaged, succeeds=False)

    def add_route(self):
        def issue(purpose, host):
            pem = Authority().issue(host)
            # The part of a PKCS #8 document that holds a P-256 key, within its first line.
            self.marks[purpose] = pem.partition("PRIVATE KEY-----\n")[2][48:64]
            return pem

        port = {"name": "http", "port": 8080, "host": "shop.test"}
        port["certificate"] = self.store("route", issue("route", "shop.test"))
        password_hash = self.mark("password hash", delivered=False).ljust(43, "a")
        port["basic_auth"] = self.store("users", f"ann:$5$abcdefgh${password_hash}\n")
        health = {"http": "http://127.0.0.1:8080/"}
        wildcard = {"name": "wildcard", "port": 8080, "host": "*.dns.test"}
        self.service("route", "refused", {"exec": {"command": SLEEP}, "health": health}, port=[port, wildcard])
        # No server listens there.
        self.secret("dns", "DNS_SERVER=127.0.0.1\nTSIG_KEY=hmac-sha256:key:", delivered=False)
        self.ctl("cluster", "set", f"acme.dns_provider={DNS_PROVIDER}", "acme.dns_secret=dns")
        self.other_certificate = issue("refused certificate", "other.test")

    def add_hooks(self):
        key = base64.b64encode((self.mark("signing key", delivered=False) * 2).encode()).decode()
        self.store("signing-key", f"whsec_{key}")
        # The receiver's response repeats the path.
        url = f"{self.receiver.origin}/{self.mark('webhook URL', delivered=False)}"
        self.ctl("hook", "add", "webhook", "--url", url, "--secret", "signing-key")
        self.ctl("hook", "add", "command", "--", self.program("refuse-arguments"), self.mark("hook argument"))

    def fail_fence_and_backup(self):
        self.secret("fence")
        device = ["fence", "add", "device", "--agent", self.program("fence"), "--node", "n2"]
        self.ctl(*device, "--param", f"password={self.mark('fence parameter', delivered=False)}", succeeds=False)
        self.ctl(*device, "--secret", "password=fence")
        self.ctl("node", "fence", "n2", "--test", succeeds=False)
        recipient = self.hosts.ctl("snapshot", "keygen", self.hosts.dir / "backup.key")["recipient"]
        schedule = ["snapshot", "schedule", "--every", "1d", "--keep", "1", "--recipient", recipient]
        command = [self.program("refuse-arguments"), f"--password={self.mark('backup argument')}"]
        self.ctl(*schedule, "--command", *command, succeeds=False)
        self.ctl("snapshot", "save", self.hosts.dir / "backup.age", "--recipient", recipient)

    def apply(self, services, command="apply", *arguments, **options):
        self.ctl("service", command, "-f", "-", *arguments, input=json.dumps({"service": services}), **options)

    def start_services(self):
        self.apply(self.services, "plan", succeeds=None)
        self.apply(self.services, "apply", "--detach")
        self.ctl("job", "run", "job", "--wait", succeeds=False)
        for name, failure in self.failures.items():

            def has_failed(name=name, failure=failure):
                paths = (f"services/{name}", f"services/{name}/history", f"services/{name}/logs")
                text = "".join(self.reader.request("GET", f"/v1/{path}")[1] for path in paths)
                assert re.search(failure, text), text
                return True

            wait_for(has_failed, f"{name} to show '{failure}'", interval=0.5)

    def change_passwords(self):
        """The server logs all statements meanwhile."""
        for name in ("replication", "owner", "alternate", "superuser"):
            password = self.mark(f"new {name}", delivered=False) + SUFFIX
            self.ctl("secret", "set", name, input=password)
        login = ("env", f"PGPASSWORD={password}", POSTGRES / "psql", "host=10.0.0.1 user=postgres", "-c", "SELECT")
        wait_for(lambda: self.hosts.client.run(*login), "the new password", interval=0.5)

    def fail_commands(self):
        self.ctl("service", "reload", "reloads", succeeds=False)
        self.ctl("service", "exec", "reloads", "--", "/absent", succeeds=False)
        self.ctl("secret", "set", "route", input=self.other_certificate, succeeds=False)
        self.ctl("secret", "remove", "exits", succeeds=False)
        mark = self.mark("refused value", delivered=False)
        for name, value in (("exits", mark), ("nul", f"{mark}\0"), ("large", mark * 4000), ("Not a name", mark)):
            self.ctl("secret", "create", name, input=value, succeeds=False)
            for body in ({"value": value}, {"value": [value]}, {"unknown": value}, value):
                assert self.reader.request("POST", f"/v1/secrets/{urllib.parse.quote(name)}", body)[0] >= 400
        self.ctl("hook", "add", "invalid", "--url", self.receiver.origin, "--secret", "exits", succeeds=None)
        container = {"image": IMAGE, "env": {"TOKEN": {"secret": "never-created"}}}
        self.refused = [{"name": "refused", "task": [{"name": "main", "container": container}]}]
        for engine in ("redis", "valkey"):
            keys = {"database": {"name": "app", "password": {"secret": "account"}}}
            self.refused.append({"name": f"refused-{engine}", "task": [{engine: keys}]})
        for service in self.refused:
            self.apply([service], succeeds=False)
        # Events are delivered in order, so those of the failures precede this one.
        self.ctl("secret", "rotate-key")
        wait_for(lambda: "SecretKeyChanged" in repr(self.receiver.accepted()), "the webhook")
        self.receiver.status = 500
        for hook in ("webhook", "command"):
            self.ctl("hook", "test", hook, succeeds=False)

    def await_failed_order(self):
        wait_for(lambda: "does not respond on TCP" in self.reader.request("GET", "/v1/routes")[1], "a failed order")

    def create_tokens(self):
        token = self.hosts.ctl("user", "create", "reader", "--role", "admin", "--token")["token"]
        self.marks["API token"] = token[-20:]
        # The other parts are its ID and the public fingerprint of the CA.
        self.marks["join token"] = self.hosts.ctl("token", "create")["token"].split(".")[2]

        def connect():
            connection = http.client.HTTPConnection(*DASHBOARD)
            connection.sock = self.hosts.nodes[0].namespace.connect(*DASHBOARD, timeout=TIMEOUT)
            return connection

        self.reader = Reader(connect, token)

    def read_command(self, arguments, names):
        """Runs a command for all names at once, or else for each of them."""
        done = self.ctl(*arguments, *names, succeeds=None)
        if done.returncode not in (0, NEEDS_ATTENTION) and len(names) > 1:
            for name in names:
                self.read_command(arguments, [name])
        else:
            assert done.returncode != USAGE_ERROR, done

    def read_api_and_commands(self):
        names = {"service": list(self.failures), "job": ["job"], "secret": self.secrets[:1], "user": ["reader"]}
        for kind in ("service", "job"):
            names[kind] += ["muster-backup-dumped", "muster-restore-saved"]
        names |= {"node": ["n1", "n2"], "hook": ["webhook", "command"]}
        for method, template, operation in operations():
            if method != "GET" or template in ("wait", "watch"):
                continue
            query = "?limit=5000" if "limit" in query_parameters(operation) else ""
            query, flags = ("?lose=n2", ["--lose", "n2"]) if template == "simulate" else (query, [])
            found = []
            for path, values in expand(template, names):
                status, text = self.reader.request("GET", f"/v1/{path}{query}")
                # Not every service has files, volumes or ports.
                assert status == 200 or (values and status in (400, 404)), (path, text)
                found += values if status == 200 else []
            if "{" in template and not found:
                continue
            for command, output in itertools.product(operation["x-muster-commands"], FORMATS):
                self.read_command([*command.split(), *flags, "-o", output], found)
        self.ctl("wait", "service/exits", "--for", "healthy", "--timeout", "1s", succeeds=False)
        self.reader.request("GET", "/v1/wait?object=service/exits&for=healthy&wait=100ms")
        self.reader.read("GET /v1/watch", self.reader.stream("/v1/watch"), self.control)
        # The dashboard shows only the newest events, and the failing services keep adding more.
        self.ctl("service", "restart", self.control)
        self.reader.crawl_dashboard()
        self.texts |= self.reader.texts

    def read_hosts(self):
        for host in self.hosts.nodes:
            for path in ("/metrics", "/v1/status", "/readyz"):
                self.texts[f"{host.name} {path}"] = host.get(path)
            pids = {*host.pids(), *host.namespace.pids()}
            self.texts[f"{host.name} processes"] = "\n".join(" ".join(arguments_of(pid)) for pid in pids)
            for path in [host.log, *(host.data_dir / "logs").rglob("*.log")]:
                self.texts[f"file {path.relative_to(self.hosts.dir)}"] = path.read_text(errors="replace")
        for name in ("programs/arguments", "engines/podman.log", "engines/docker.log"):
            self.texts[f"file {name}"] = (self.hosts.dir / name).read_text(errors="replace")
        self.texts["webhook"] = "\n".join(f"{each.headers} {each.body.decode()}" for each in self.receiver.requests)


@pytest.fixture(scope="module")
def world():
    require_tool(str(POSTGRES / "postgres"))
    require_tool("redis-server")
    require_haproxy()
    with contextlib.ExitStack() as stack:
        stack.enter_context(private_mounts())
        hosts = stack.enter_context(Hosts(2, config=CONFIG))
        with hosts.nodes[0].namespace.entered():
            receiver = stack.enter_context(Receiver())
        (hosts.dir / "engines").mkdir()
        stack.enter_context(engines(hosts.nodes[1].namespace, hosts.dir / "engines"))
        stack.enter_context(Ca(hosts, hosts.nodes[0]))
        world = World(hosts, receiver, stack.enter_context(S3Store.of(hosts)))
        for step in (
            world.write_programs,
            world.create_tokens,
            world.add_hooks,
            world.fail_fence_and_backup,
            world.add_processes,
            world.add_unit_and_resource_agent,
            world.add_containers,
            world.add_claims,
            world.add_databases,
            world.enable_backups,
            world.add_route,
            world.start_services,
            world.await_failed_order,
            world.change_passwords,
            world.fail_backups,
            world.fail_commands,
            world.read_api_and_commands,
            world.read_hosts,
        ):
            step()
        yield world


def schema_keys(schema, node, path=""):
    """Yields the path and the schema of each key of a service file. Lists and maps add nothing to a path."""
    if "$ref" in node:
        node = schema["definitions"][node["$ref"].split("/")[-1]]
    for inner in [*node.get("allOf", []), *node.get("anyOf", []), node.get("items"), node.get("additionalProperties")]:
        if isinstance(inner, dict):
            yield from schema_keys(schema, inner, path)
    for name, inner in node.get("properties", {}).items():
        yield f"{path}.{name}", inner
        yield from schema_keys(schema, inner, f"{path}.{name}")


def used_keys(value, path=""):
    """Yields the paths in a service file, as `schema_keys` does. Only the names in maps are in upper case."""
    if isinstance(value, list):
        for inner in value:
            yield from used_keys(inner, path)
    elif isinstance(value, dict):
        for name, inner in value.items():
            yield (below := path if name.isupper() else f"{path}.{name}")
            yield from used_keys(inner, below)


def test_every_driver_provider_and_key_for_secrets_is_used(world):
    schema = json.loads(run(binary("musterctl"), "service", "schema").stdout)
    keys = dict(schema_keys(schema, schema))
    drivers = {path for path, key in keys.items() if key.get("description", "").startswith("Driver:")}
    with_secrets = {path for path in keys if re.search("secret|password|token|credential", path)}
    assert ".service.task.exec" in drivers and ".service.task.exec.env.secret" in with_secrets
    assert (drivers | with_secrets) - set(used_keys({"service": world.services + world.refused})) == set()

    providers = {task["claim"]["provider"] for each in world.services for task in each["task"] if "claim" in task}
    providers.add(f"acme-{DNS_PROVIDER}")
    assert {path.name for path in (REPOSITORY / "deploy/providers").iterdir()} - providers == set()

    requests = {
        f"{each['operationId']}.{key}" for *_, each in operations() for key in body_schema(each).get("properties", {})
    }
    assert {key for key in requests if re.search(r"\..*(secret|password|token|credential)", key)} == API_KEYS


def test_the_programs_received_their_secrets(world):
    received = (world.dir / "received").read_text()
    assert {name for name in world.delivered if world.marks[name] not in received} == set()


@pytest.mark.parametrize("prefix", ["", "a", "ab"])
def test_the_search_finds_an_encoded_mark(prefix):
    mark = new_mark()
    value = f"{prefix}{mark}{SUFFIX}".encode()
    encodings = (base64.b64encode, base64.urlsafe_b64encode, bytes.hex, urllib.parse.quote, list, bytes)
    texts = {encode.__name__: str(encode(value)) for encode in encodings}
    assert search(texts, mark).keys() == texts.keys()
    assert not search(texts, new_mark())


def test_the_search_finds_the_control_in_every_kind_of_source(world):
    found = {re.sub(r"\?page=\d+$", "", source) for source in search(world.texts, world.control)}
    expected = [
        *(f"musterctl service list -o {output}" for output in FORMATS),
        *(f"GET /v1/{path}" for path in ("status", "watch", "events?limit=5000", "audit?limit=5000")),
        *(f"GET /ui/{page}" for page in ("services", "events", "audit", f"services/{world.control}/spec")),
        *("n1 /metrics", "n2 processes", "webhook", "file n1/agent.log", "file n2/agent.log"),
        f"file n2/data/logs/{world.control}/0/task0.log",
    ]
    assert [source for source in expected if source not in found] == []
    assert "session" in world.texts["file n2/data/logs/guard.log"]
    for program in ("curl", "aws", "nsupdate", "initdb", "pg_basebackup"):
        assert f"/{program} " in world.texts["file programs/arguments"]


def test_no_secret_of_the_backups_reaches_a_disk_the_store_or_a_role_command(world):
    places = [world.dir, world.hosts.dir / "databases", *(host.data_dir for host in world.hosts.nodes)]
    marks = "\n".join(mark for name, mark in world.marks.items() if name.startswith("backup: "))
    found = run("grep", "-rlsF", "-f", "-", world.kit, world.s3.data_dir, *places, input=marks, check=False)
    assert found.stdout.split() == [str(world.kit)]


@pytest.mark.parametrize("role", ["viewer", "operator"])
def test_only_an_administrator_sees_the_arguments_of_the_snapshot_schedule(world, role):
    mark, context = world.marks["backup argument"], world.hosts.create_user(f"plain-{role}", role)
    for output in FORMATS:
        assert mark in world.texts[f"musterctl backup status -o {output}"]
        done = world.hosts.run("backup", "status", "-o", output, context=context)
        assert "saved" in done.stdout and mark not in done.stdout + done.stderr


def test_no_secret_is_shown(world):
    leaks = [
        f"{name} in '{source}': {text!r}"
        for name, mark in world.marks.items()
        for source, text in search(world.texts, mark).items()
        if not (name in ALLOWED and re.fullmatch(ALLOWED[name], source))
    ]
    assert not leaks, "\n".join(leaks)
