"""The role commands for Redis, run directly against a server."""

import os
import socket
import subprocess

from support import REPOSITORY, TIMEOUT, background, require_tool, wait_for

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
