"""The role commands for Redis, run directly against a server."""

import os
import socket
import subprocess

import pytest

from cluster import run
from support import REPOSITORY, TIMEOUT, background, free_port, require_tool, wait_for

FULL = 69


def test_every_query_of_a_full_server_reports_the_connection_limit(tmp_path_factory):
    # The output of the client depends on how soon the server closes the connection. One query that counts as a
    # failure starts the time limit for an unresponsive server, which ends in a failover.
    data = tmp_path_factory.mktemp("r")
    server = [require_tool("redis-server"), "--port", "0", "--unixsocket", "muster.sock", "--maxclients", "1"]
    variables = {**os.environ, "MUSTER_DATA": str(data), "REDIS_PASSWORD": "secret"}
    command = [REPOSITORY / "deploy/roles/redis", "position"]
    with (
        background([*server, "--dir", data, "--requirepass", "secret"], data / "log"),
        socket.socket(socket.AF_UNIX) as client,
    ):
        wait_for(lambda: client.connect_ex(str(data / "muster.sock")) == 0, "the server to listen")
        client.sendall(b"AUTH secret\r\n")
        assert client.recv(5) == b"+OK\r\n"
        for _ in range(100):
            result = subprocess.run(command, env=variables, capture_output=True, timeout=TIMEOUT, check=False)
            assert result.returncode == FULL, result.stderr


@pytest.mark.parametrize(("setting", "timeout"), [("Repl-Timeout 99", "99"), ("", "60")])
def test_the_timeouts_of_the_user_override_the_defaults(tmp_path_factory, setting, timeout):
    data = tmp_path_factory.mktemp("r")
    (data / "main.conf").write_text(f'# tcp-keepalive 1\ninclude "{data}/more*.conf"\n')
    (data / "more.conf").write_text(setting)
    variables = {**os.environ, "MUSTER_DATA": str(data), "MUSTER_EMPTY": "1", "REDIS_PASSWORD": "secret"}
    options = [data / "main.conf", "--port", "0", "--repl-ping-replica-period", "7"]
    query = [require_tool("redis-cli"), "-s", data / "muster.sock", "-a", "secret", "CONFIG", "GET"]
    with background([REPOSITORY / "deploy/roles/redis", "server", *options], data / "log", env=variables):
        wait_for(lambda: run(*query, "port", check=False).returncode == 0, "the server to listen")
        for name, value in {"tcp-keepalive": "8", "repl-timeout": timeout, "repl-ping-replica-period": "7"}.items():
            assert run(*query, name).stdout.split() == [name, value]


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_only_a_complete_dump_of_the_primary_is_loaded(tmp_path_factory, diskless):
    def role(data, *arguments, password="new", empty=""):
        variables = f"DATA={data} EMPTY={empty} TIMELINE=7 CONFIRMED_BY=0 PRIMARY= INSTANCE=1".split()
        script = REPOSITORY / "deploy/roles/redis"
        return ["env", f"REDIS_PASSWORD={password}", *(f"MUSTER_{each}" for each in variables), script, *arguments]

    cli = require_tool("redis-cli")
    old, new = tmp_path_factory.mktemp("r"), tmp_path_factory.mktemp("r")
    server = ["server", "--port", "0", "--repl-diskless-sync", diskless]
    with background(role(old, *server, password="old", empty="1"), old / "log"):
        wait_for(lambda: run(*role(old, "status", password="old")), "the server")
        assert "not the primary" in run(*role(old, "dump", password="old"), check=False).stderr
        run(*role(old, "promote", password="old"))
        run(cli, "-s", old / "muster.sock", "-a", "old", "SET", "item", "apple")
        dump = subprocess.check_output(role(old, "dump", password="old"), timeout=TIMEOUT)
    for damaged in (b"", dump[:-45], dump.replace(b"apple", b"apply")):
        assert subprocess.run(role(tmp_path_factory.mktemp("r"), "load"), input=damaged).returncode == 1
    subprocess.run(role(new, "load"), input=dump, check=True, timeout=TIMEOUT)
    assert "not empty" in run(*role(new, "load"), check=False).stderr
    with background(role(new, *server), new / "log"):
        assert wait_for(lambda: run(*role(new, "status")).stdout, "the restored server") == "0 0\n"
        assert run(cli, "-s", new / "muster.sock", "-a", "new", "GET", "item").stdout == "apple\n"


def test_a_stopping_primary_waits_for_its_standby_and_writes_no_snapshot(tmp_path_factory):
    primary, standby = tmp_path_factory.mktemp("r"), tmp_path_factory.mktemp("r")
    script, port = REPOSITORY / "deploy/roles/redis", str(free_port())

    def role(data, *arguments, empty="1"):
        variables = f"DATA={data} EMPTY={empty} TIMELINE=1 CONFIRMED_BY=0 PRIMARY= INSTANCE=1".split()
        return ["env", "REDIS_PASSWORD=pw", *(f"MUSTER_{each}" for each in variables), script, *arguments]

    def ask(data, *words):
        return run(require_tool("redis-cli"), "-s", data / "muster.sock", "-a", "pw", *words).stdout

    with (
        background(role(primary, "server", "--bind", "127.0.0.1", "--port", port), primary / "log") as first,
        background(role(standby, "server", "--bind", "127.0.0.2", "--port", port), standby / "log"),
    ):
        wait_for(lambda: run(*role(primary, "promote")) and run(*role(standby, "status")), "the servers")
        ask(standby, "CONFIG", "SET", "replica-announce-ip", "127.0.0.2")
        ask(standby, "REPLICAOF", "127.0.0.1", port)
        wait_for(lambda: "state=online" in ask(primary, "INFO"), "the standby")
        ask(primary, "EVAL", "for key = 1, 50000 do redis.call('SET', key, key) end", "0")
        first.terminate()
        assert first.wait(TIMEOUT) == 0
        assert ask(standby, "DBSIZE") == "50000\n"

    assert not (primary / "dump.rdb").exists()
    with background(role(primary, "server", "--port", "0", empty=""), primary / "log"):
        wait_for(lambda: ask(primary, "DBSIZE") == "50000\n", "the data of the stopped server")
