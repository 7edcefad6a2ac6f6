"""The three replicated databases: their service files, and how a client reaches, writes and reads them."""

import abc
import contextlib
import json
import shutil

from campaign.machines import DNS_PORT, Machine, Site
from campaign.sessions import CONNECT_TIMEOUT, RedisSession, Session, SessionError, SqlSession
from dig import dig
from hosts import Namespace

ENGINES = ("postgres", "mariadb", "redis")
COPIES = 3
# Low, so that a few client processes can reach it.
CONNECTION_LIMIT = 25
PASSWORD = "campaign"
PSQL = "/usr/lib/postgresql/15/bin/psql"
# Seconds for the statements that create the schema.
SCHEMA_TIMEOUT = 60


class Database(abc.ABC):
    """A promotable service with a table or set `ledger` of numbers."""

    name: str
    port: int
    # Without a published port, clients find the primary by DNS.
    published_port: int | None = None

    def __init__(self, site: Site, is_backed_up: bool) -> None:
        self.site = site
        # Whether the backup repository covers it.
        self.is_backed_up = is_backed_up
        # While this is set, clients use it instead of DNS.
        self.cached_primary: Machine | None = None

    def service_file(self) -> str:
        """Returns the service, whose last table belongs to the task `server`."""
        publish = f"publish = {self.published_port}" if self.published_port else ""
        return (
            f'[[service]]\nname = "{self.name}"\nmode = "promotable"\ncount = {COPIES}\n'
            f'[[service.port]]\nname = "client"\nport = {self.port}\n{publish}\n'
            f'[[service.task]]\nname = "server"\n{self._driver()}'
        )

    def data(self, node: str = "${MUSTER_NODE}") -> str:
        """Returns the data directory on a node."""
        return f"{self.site.dir}/{node}/disk/{self.name}/data"

    def connect_through(self, entry: Machine) -> Session:
        """Connects the application to the primary, through the load balancer or the DNS server of a host."""
        if self.published_port:
            return self.connect(entry.ip, self.published_port)
        if primary := self.cached_primary:
            return self.connect(primary.ip, self.port)
        name = f"primary.{self.name}.service.muster"
        try:
            reply = dig(self.site.client, entry.ip, DNS_PORT, name, "A", f"+time={CONNECT_TIMEOUT}", "+tries=1")
        except AssertionError as error:
            raise SessionError(f"the DNS server of {entry.name} does not respond") from error
        if not reply.answer:
            raise SessionError(f"the DNS server of {entry.name} has no address: {reply.status}")
        return self.connect(reply.values[0], self.port)

    @abc.abstractmethod
    def _driver(self) -> str:
        """Returns the tables of the task `server`."""

    @abc.abstractmethod
    def connect(self, address: str, port: int, admin: bool = False, source: Namespace | None = None) -> Session:
        """Connects from `source` or the clients' namespace, as the application or as an administrator."""

    @abc.abstractmethod
    def create_schema(self, primary: Machine) -> None:
        """Creates the accounts and tables. It can be repeated after a failure."""

    def insert(self, number: int) -> str:
        """Returns the statement that stores a number."""
        return f"INSERT INTO ledger VALUES ({number})"

    def write(self, session: Session, number: int) -> None:
        """Stores a number. It returns only if the driver's manual page calls the write protected."""
        if warnings := session.ask(self.insert(number)):
            raise SessionError(" ".join(warnings))

    def read(self, session: Session) -> set[int]:
        """Returns the stored numbers."""
        return {int(line) for line in session.ask("SELECT id FROM ledger") if line.isdigit()}

    def _role_driver(self, user: str, variable: str, options: str) -> str:
        script = f"{self.site.dir}/deploy/{self.name}"
        names = ("status", "position", "promote", "follow", "probe")
        verbs = "".join(f'{verb} = ["{script}", "{verb}"]\n' for verb in names)
        if self.is_backed_up:
            load = [script, "load", *(options.split() if self.name == "mariadb" else [])]
            verbs += f'dump = ["{script}", "dump"]\nload = {json.dumps(load)}\n'
        return (
            f'[service.task.exec]\ncommand = {json.dumps([script, "server", *options.split()])}\nuser = "{user}"\n'
            f'env = {{ {variable} = {{ secret = "password" }} }}\n'
            f'[service.task.role]\ndata = "{self.data()}"\n{verbs}resync_after_restart = true\nkeep_old_data = 1\n'
        )


class Postgres(Database):
    """PostgreSQL with a WAL disk and a tablespace. Unless it is backed up, it has its own archive."""

    name, port, published_port = "postgres", 5432, 15432

    def __init__(self, site: Site, is_backed_up: bool, logical_bin: str | None, old_bin: str | None) -> None:
        super().__init__(site, is_backed_up)
        self.wal_level = "logical" if logical_bin else "replica"
        self.old_bin = old_bin
        # A major upgrade changes these.
        self.bin, self.data_suffix = logical_bin, ""
        self.archive, self.repository = site.dir / "archive", site.dir / "repository"
        for directory in (self.archive, self.repository):
            directory.mkdir()
            shutil.chown(directory, "postgres")
        # While the first file exists, the archive's commands hang, and add their segments to the second.
        self.hang_marker, self.hung_segments = site.dir / "archive-hangs", site.dir / "hung-segments"
        self.hung_segments.touch()
        shutil.chown(self.hung_segments, "postgres")
        # `check` fails while a declared stanza has no backup, which excuses the cluster from host losses.
        self.has_stanza = False
        self.backup_config = site.dir / "pgbackrest.conf"
        self.backup_config.write_text(
            f"[global]\nrepo1-path={self.repository}\nlock-path={self.repository}/lock\n"
            "log-level-file=off\ncompress-type=lz4\n"
        )

    def data(self, node: str = "${MUSTER_NODE}") -> str:
        return super().data(node) + self.data_suffix

    def _driver(self) -> str:
        archive, level = self.archive, self.wal_level
        hang = f"while [ -e {self.hang_marker} ]; do echo %f >>{self.hung_segments}; sleep 1; done"
        programs = f'bin = "{directory}"' if (directory := self.bin or self.old_bin) else "version = 15"
        own_archive = (
            f'archive_command = "{hang}; cp --sparse=always %p {archive}/%f.$$ && mv {archive}/%f.$$ {archive}/%f"\n'
            f'restore_command = "{hang}; cp {archive}/%f %p"\n'
        )
        if self.has_stanza:
            own_archive += f'pgbackrest = {{ stanza = "db", config = "{self.backup_config}" }}\n'
        return (
            f'[service.task.postgres]\n{programs}\ndata = "{self.data()}"\npassword = {{ secret = "replication" }}\n'
            f'hba = ["host all app,postgres 10.0.0.0/24 trust"]\nkeep_old_data = 1\n'
            f'wal = "{self.site.dir}/wal"\ntablespaces = ["{self.site.dir}/tablespace"]\ncopy_rate = "20M"\n'
            f"{'' if self.is_backed_up else own_archive}"
            f'parameters = {{ shared_buffers = "16MB", max_connections = {CONNECTION_LIMIT}, wal_keep_size = "64MB", '
            f'min_wal_size = "32MB", max_wal_size = "64MB", wal_level = "{level}" }}\n'
        )

    def connect(self, address: str, port: int, admin: bool = False, source: Namespace | None = None) -> Session:
        user = "postgres" if admin else "app"
        target = f"host={address} port={port} user={user} dbname=postgres connect_timeout={CONNECT_TIMEOUT}"
        return SqlSession(source or self.site.client, [PSQL, "-XAtqw", "-v", "ON_ERROR_STOP=1", target])

    def create_schema(self, primary: Machine) -> None:
        with contextlib.closing(self.connect(primary.ip, self.port, admin=True)) as session:
            if not session.ask("SELECT 1 FROM pg_tablespace WHERE spcname = 'extra'"):
                session.ask(f"CREATE TABLESPACE extra LOCATION '{self.site.dir}/tablespace'", timeout=SCHEMA_TIMEOUT)
            session.ask(
                "DO $$ BEGIN CREATE ROLE app LOGIN; EXCEPTION WHEN duplicate_object THEN NULL; END $$",
                "CREATE TABLE IF NOT EXISTS ledger (id bigint PRIMARY KEY) TABLESPACE extra",
                "CREATE TABLE IF NOT EXISTS batch (id bigint)",
                "GRANT ALL ON ledger, batch TO app",
                timeout=SCHEMA_TIMEOUT,
            )


class MariaDb(Database):
    """MariaDB. Its administrator lacks READ_ONLY ADMIN, whose writes are documented as unprotected."""

    name, port = "mariadb", 3306
    _CLIENT = ("mariadb", "--no-defaults", "--batch", "--skip-column-names", "--unbuffered", "--skip-reconnect")

    def _driver(self) -> str:
        return self._role_driver(
            "mysql",
            "MARIADB_REPLICATION_PASSWORD",
            f"--no-defaults --bind-address=0.0.0.0 --skip-name-resolve --max-connections={CONNECTION_LIMIT} "
            "--innodb-log-file-size=8M --innodb-buffer-pool-size=16M --innodb-use-native-aio=0 --key-buffer-size=1M "
            "--aria-pagecache-buffer-size=4M --tmpdir=/dev/shm",
        )

    def connect(self, address: str, port: int, admin: bool = False, source: Namespace | None = None) -> Session:
        target = [f"--host={address}", f"--port={port}", f"--connect-timeout={CONNECT_TIMEOUT}"]
        account = [f"--user={'dba' if admin else 'app'}", f"--password={PASSWORD}"]
        return SqlSession(source or self.site.client, [*self._CLIENT, *target, *account, "shop"])

    def create_schema(self, primary: Machine) -> None:
        command = [*self._CLIENT, "--user=root", f"--socket={self.data(primary.name)}/muster.sock"]
        with contextlib.closing(SqlSession(self.site.client, command)) as session:
            session.ask(
                "CREATE DATABASE IF NOT EXISTS shop",
                "CREATE TABLE IF NOT EXISTS shop.ledger (id BIGINT PRIMARY KEY) ENGINE = InnoDB",
                f"GRANT ALL ON shop.* TO app IDENTIFIED BY '{PASSWORD}'",
                f"GRANT ALL ON shop.* TO dba IDENTIFIED BY '{PASSWORD}'",
                "GRANT RELOAD, PROCESS, LOCK TABLES ON *.* TO dba",
                timeout=SCHEMA_TIMEOUT,
            )


class Redis(Database):
    """Redis. A write counts as acknowledged when WAIT has confirmed it."""

    name, port, published_port = "redis", 6379, 16379

    def _driver(self) -> str:
        return self._role_driver("redis", "REDIS_PASSWORD", f"--port {self.port} --maxclients {CONNECTION_LIMIT}")

    def connect(self, address: str, port: int, admin: bool = False, source: Namespace | None = None) -> Session:
        return RedisSession(source or self.site.client, address, port, PASSWORD)

    def create_schema(self, primary: Machine) -> None:
        """Does nothing: the first write creates the set."""

    def insert(self, number: int) -> str:
        return f"SADD ledger {number}"

    def write(self, session: Session, number: int) -> None:
        if session.ask(self.insert(number), "WAIT 1 3000")[-1] == "0":
            raise SessionError("no standby confirmed the write")

    def read(self, session: Session) -> set[int]:
        return set(map(int, session.ask("SMEMBERS ledger")))
