"""One small service for each driver, with a client. Every file that the service needs is below `$LOCAL`."""

import contextlib
import datetime
import http.client
import json
import shutil
from pathlib import Path

from campaign.databases import PASSWORD, PSQL
from campaign.latent.site import SUBNET, LatentHost, LatentSite
from campaign.sessions import RedisSession, SessionError
from engines import CONTAINERS_CONF, IMAGE, SOCKETS, private_mounts, root_file_system
from hosts import CLIENT_NUMBER
from routes import Authority, Connection, require_haproxy
from support import REPOSITORY, binary, require_tool

SERVICE = "app"
HTTP_PORT = 8080
VIRTUAL_IP = f"{SUBNET}.50"
# Seconds for one request.
REQUEST_TIMEOUT = 3
# Seconds for a commit, which may follow connection attempts to two other hosts.
COMMIT_TIMEOUT = 4 * REQUEST_TIMEOUT

_HEAD = f'[[service]]\nname = "{SERVICE}"\nmode = "exclusive"\n'
_PROMOTABLE = f'[[service]]\nname = "{SERVICE}"\nmode = "promotable"\ncount = 3\nconfirmed_by = 1\n'
_PORT = f'[[service.port]]\nname = "http"\nport = {HTTP_PORT}\n'
_TASK = '[[service.task]]\nname = "server"\n'
_VIP = (
    f'[[service.task]]\nname = "address"\n[service.task.vip]\naddress = "{VIRTUAL_IP}"\n'
    f'gateway = "{SUBNET}.{CLIENT_NUMBER}"\n'
)


class Workload:
    """The service `app`. By default, it is BusyBox's web server under the driver `exec`."""

    def __init__(self, site: LatentSite) -> None:
        self.site = site

    def surroundings(self) -> contextlib.AbstractContextManager[None]:
        """Returns the context in which the hosts run."""
        return contextlib.nullcontext()

    def installation(self) -> str:
        """Returns the commands that install the service on a host, in `$LOCAL`."""
        return (
            f"cp {require_tool('busybox')} bin/httpd; mkdir work; echo {SERVICE} >work/index.html\n"
            "echo NAME=value >etc/environment; mkdir required; cp bin/httpd bin/true\n"
        )

    def service_file(self) -> str:
        """Returns the services, of which `app` is the one that fails over."""
        return _HEAD + _PORT + self._server()

    def _server(self) -> str:
        local = self.site.local
        return (
            f'{_TASK}requires_path = ["{local}/required"]\n[service.task.health]\nexec = ["{local}/bin/true"]\n'
            f'[service.task.exec]\ncommand = ["{local}/bin/httpd", "-f", "-p", "{HTTP_PORT}"]\nuser = "latent"\n'
            f'group = "latent-group"\ndirectory = "{local}/work"\nenv_file = "{local}/etc/environment"\n'
            'runtime_directory = "latent"\n'
        )

    def active(self) -> LatentHost:
        """Returns the host of the only instance, or of the primary."""
        service = next(each for each in self.site.ctl("status")["services"] if each["name"] == SERVICE)
        replication = service.get("replication")
        return self.site.node(replication["primary"] if replication else service["instances"][0]["node"])

    def _addresses(self) -> list[str]:
        return [host.ip for host in self.site.nodes if not host.is_cut]

    def serves(self) -> bool:
        """Tells whether one request succeeds."""
        return any(self._get(address, HTTP_PORT) for address in self._addresses()) and self._is_healthy()

    def _is_healthy(self) -> bool:
        """A task whose health check cannot run responds between its restarts, which is no recovery."""
        done = self.site.run("-o", "json", "status", check=False)
        services = json.loads(done.stdout)["services"] if done.returncode == 0 else []
        return any(service["name"] == SERVICE and service["healthy"] > 0 for service in services)

    def can_be_restored(self) -> bool:
        """Tells whether the service's archive, if it has one, is complete."""
        return True

    def _get(self, address: str, port: int) -> bool:
        connection = Connection(address, "site.test", timeout=REQUEST_TIMEOUT)
        connection.port = port
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            with self.site.client.entered():
                connection.request("GET", "/")
            return connection.getresponse().read().strip() == SERVICE.encode()
        return False


class Unit(Workload):
    """The same server as a systemd unit."""

    def installation(self) -> str:
        return super().installation() + (
            f"cat >etc/latent.service <<END\n[Service]\nExecStart=$LOCAL/bin/httpd -f -p {HTTP_PORT}\nUser=latent\n"
            "Group=latent-group\nWorkingDirectory=$LOCAL/work\nEnvironmentFile=$LOCAL/etc/environment\n"
            "RuntimeDirectory=latent\nEND\n"
        )

    def _server(self) -> str:
        return f'{_TASK}[service.task.unit]\nname = "{self.site.local}/etc/latent.service"\n'


class Ocf(Workload):
    """The same server under a resource agent, in a private copy of the agents' library."""

    def installation(self) -> str:
        require_tool("ocf-tester")
        return super().installation() + (
            "mkdir -p ocf/resource.d/heartbeat; cp -r /usr/lib/ocf/lib ocf\n"
            "cp /usr/lib/ocf/resource.d/heartbeat/anything ocf/resource.d/heartbeat; mount --bind ocf /usr/lib/ocf\n"
        )

    def _server(self) -> str:
        local = self.site.local
        return (
            f'{_TASK}[service.task.ocf]\nagent = "heartbeat:anything"\n[service.task.ocf.parameters]\n'
            f'binfile = "{local}/bin/httpd"\ncmdline_options = "-f -p {HTTP_PORT} -h {local}/work"\n'
        )


class Podman(Workload):
    """The same server in a container. No registry has its image. `bin/engine` is the engine's client."""

    engine = "podman"
    network = 'network = "host"'

    def surroundings(self) -> contextlib.AbstractContextManager[None]:
        return private_mounts()

    def installation(self) -> str:
        require_tool(self.engine)
        return super().installation() + (
            f"cp {require_tool('runc')} bin\n{self._start_engine()} </dev/null >engine.log 2>&1 &\n"
            "echo $! >engine.pid; chmod +x bin/engine\n"
            f"until test -S {SOCKETS[self.engine]}; do kill -0 $!; sleep 0.1; done\n"
            f"bin/engine import {root_file_system(self.site.dir)} {IMAGE}\n"
        )

    def _start_engine(self) -> str:
        """Returns commands that write the client. The last one runs the engine."""
        runtime = f'[engine.runtimes]\nrunc = ["{self.site.local}/bin/runc"]\n'
        (self.site.dir / "containers.conf").write_text(CONTAINERS_CONF + runtime)
        return (
            'cat >bin/engine <<END\n#!/bin/sh\nexport CONTAINERS_CONF="$SHARED/containers.conf" HOME="$LOCAL"\n'
            'exec podman --root "$LOCAL/engine" --runroot /run/podman/run --storage-driver vfs "\\$@"\nEND\n'
            f"mkdir /run/podman; sh bin/engine system service --time 0 unix://{SOCKETS['podman']}"
        )

    def _server(self) -> str:
        return (
            f'{_TASK}[service.task.container]\nimage = "{IMAGE}"\nengine = "{self.engine}"\n{self.network}\n'
            f'command = ["httpd", "-f", "-p", "{HTTP_PORT}", "-h", "/srv"]\n'
            f'volumes = ["{self.site.local}/work:/srv:ro"]\n'
        )


class Docker(Podman):
    """The same container under Docker."""

    engine = "docker"
    options = "--iptables=false --bridge=none"

    def _start_engine(self) -> str:
        runtimes = {"muster": {"path": binary("muster"), "runtimeArgs": ["container-runtime"]}}
        return (
            f"cat >bin/engine <<END\n#!/bin/sh\nexec docker --config=$LOCAL --host unix://{SOCKETS['docker']} "
            f"\"\\$@\"\nEND\necho '{json.dumps({'runtimes': runtimes})}' >etc/daemon.json\n"
            f'{require_tool("dockerd")} --config-file="$LOCAL/etc/daemon.json" --data-root="$LOCAL/engine" '
            f"--storage-driver=vfs {self.options} --default-ulimit=nofile=16384:16384"
        )


class Bridge(Docker):
    """The same container on Docker's default bridge, with a published port."""

    network = f'ports = ["service:{HTTP_PORT}:{HTTP_PORT}"]'
    options = ""


class Vip(Workload):
    """The server behind a virtual IP, whose gateway is the client."""

    def service_file(self) -> str:
        return super().service_file() + _VIP

    def serves(self) -> bool:
        return self._get(VIRTUAL_IP, HTTP_PORT)


class Ingress(Workload):
    """A virtual IP for the ingress, which has a route to a server on every host."""

    def __init__(self, site: LatentSite) -> None:
        super().__init__(site)
        site.settings = f'[ingress]\nprogram = "{site.local}/bin/haproxy"'

    def installation(self) -> str:
        return f"{super().installation()}cp {require_haproxy()} bin/haproxy\n"

    def service_file(self) -> str:
        route = 'host = "site.test"\ncertificate = "none"\n'
        return f'{_HEAD}{_VIP}[[service]]\nname = "web"\nmode = "everywhere"\n{_PORT}{route}{self._server()}'

    def serves(self) -> bool:
        return self._get(VIRTUAL_IP, http.client.HTTP_PORT)


class Postgres(Workload):
    """PostgreSQL with TLS, and a WAL archive that all hosts share."""

    def __init__(self, site: LatentSite) -> None:
        super().__init__(site)
        self._archive = site.dir / "archive"
        self._archive.mkdir()
        shutil.chown(self._archive, "postgres")
        # The WAL files that contain the client's commits.
        self._files: list[str] = []
        authority = Authority()
        files = {
            "ca.pem": authority.pem,
            "valid.pem": authority.issue("db"),
            "expired.pem": authority.issue("db", remaining=datetime.timedelta(minutes=-1)),
            "foreign.pem": Authority().issue("db"),
            "archive.sh": f'#!/bin/sh\nto={self._archive}/$2\ncp --sparse=always "$1" "$to.$$" && mv "$to.$$" "$to"\n',
        }
        for name, text in files.items():
            (site.dir / name).write_text(text)

    def installation(self) -> str:
        return (
            f"ln -s {Path(require_tool(PSQL)).parent}/* bin; install -d -o postgres db /run/postgresql\n"
            'install "$SHARED/archive.sh" bin/archive; install -m 644 "$SHARED/ca.pem" etc\n'
            'for name in certificate key; do install -o postgres -m 600 "$SHARED/valid.pem" etc/$name.pem; done\n'
        )

    def service_file(self) -> str:
        local = self.site.local
        return (
            f'{_PROMOTABLE}{_TASK}[service.task.postgres]\nbin = "{local}/bin"\ndata = "{local}/db/data"\n'
            'password = { secret = "password" }\nhba = ["host all postgres 10.0.0.0/24 trust"]\n'
            f'tls = {{ certificate = "{local}/etc/certificate.pem", key = "{local}/etc/key.pem", '
            f'ca = "{local}/etc/ca.pem" }}\n'
            f'archive_command = "{local}/bin/archive %p %f"\nrestore_command = "cp {self._archive}/%f %p"\n'
            'parameters = { shared_buffers = "16MB", min_wal_size = "32MB", max_wal_size = "64MB" }\n'
        )

    def serves(self) -> bool:
        target = f"host={','.join(self._addresses())} user=postgres dbname=postgres target_session_attrs=read-write"
        target += f" connect_timeout={REQUEST_TIMEOUT}"
        statements = ["CREATE TABLE IF NOT EXISTS ledger (id int)", "INSERT INTO ledger VALUES (1)"]
        statements.append("SELECT pg_walfile_name(pg_switch_wal())")
        psql = [PSQL, "-XAtqw", "-v", "ON_ERROR_STOP=1", *(f"--command={each}" for each in statements), target]
        done = self.site.client.run("timeout", str(COMMIT_TIMEOUT), *psql, check=False)
        if done.returncode == 0:
            self._files.append(done.stdout.strip())
        return done.returncode == 0

    def can_be_restored(self) -> bool:
        return all((self._archive / name).exists() for name in self._files)


class Redis(Workload):
    """Redis under the driver `role`."""

    def installation(self) -> str:
        server = require_tool("redis-server")
        return (
            f"install {REPOSITORY}/deploy/roles/redis bin/role; install -d -o redis db\n"
            f"ln -s {server} {Path(server).with_name('redis-cli')} bin\n"
        )

    def service_file(self) -> str:
        local = self.site.local
        role = f"{local}/bin/role"
        verbs = "".join(
            f"{verb} = {json.dumps([role, verb])}\n" for verb in ("status", "position", "promote", "follow", "probe")
        )
        return (
            f'{_PROMOTABLE}[[service.port]]\nname = "client"\nport = 6379\n{_TASK}'
            f'[service.task.exec]\ncommand = ["{role}", "server", "--port", "6379"]\nuser = "redis"\n'
            f'env = {{ REDIS_PASSWORD = {{ secret = "password" }}, REDIS_SERVER = "{local}/bin/redis-server" }}\n'
            f'[service.task.role]\ndata = "{local}/db/data"\n{verbs}resync_after_restart = true\n'
        )

    def serves(self) -> bool:
        for address in self._addresses():
            with (
                contextlib.suppress(SessionError),
                contextlib.closing(RedisSession(self.site.client, address, 6379, PASSWORD)) as session,
            ):
                if session.ask("INCR counter", f"WAIT 1 {REQUEST_TIMEOUT * 1000}")[-1] != "0":
                    return True
        return False


WORKLOADS: dict[str, type[Workload]] = {
    "exec": Workload,
    "unit": Unit,
    "ocf": Ocf,
    "podman": Podman,
    "docker": Docker,
    "bridge": Bridge,
    "vip": Vip,
    "ingress": Ingress,
    "postgres": Postgres,
    "redis": Redis,
}
