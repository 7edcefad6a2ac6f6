"""Measures DNS queries per CPU second of an agent. Usage: MUSTER_BIN_DIR=target/dist python bench_dns.py"""

import os
import socket
import struct
import time
from pathlib import Path

from cluster import Cluster, service_file
from support import free_port, wait_for

SECONDS = 3
IN_FLIGHT = 16
QUERIES = [("A", 1, "web.service.muster"), ("SRV", 33, "_http._tcp.web.service.muster")]


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(client: socket.socket, pid: int, record_type: int, name: str) -> float:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, record_type, 1)

    def is_complete(count: int) -> bool:
        for _ in range(count):
            client.send(query)
        return {client.recv(512)[7] for _ in range(count)} == {3}

    wait_for(lambda: is_complete(1), "an answer with three records")
    answered, before, end = 0, cpu_seconds(pid), time.monotonic() + SECONDS
    while time.monotonic() < end:
        assert is_complete(IN_FLIGHT), "an answer does not have three records"
        answered += IN_FLIGHT
    return answered / (cpu_seconds(pid) - before)


def main() -> None:
    port = free_port()
    with (
        Cluster(distinct_ips=True, config=lambda node: f'[dns]\nlisten = "{node.ip}:{port}"') as cluster,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client,
    ):
        extra = f'count = 3\n[[service.port]]\nname = "http"\nport = {free_port()}'
        cluster.apply(service_file("web", mode="replicated", extra=extra))
        client.settimeout(10)
        client.connect((cluster.nodes[0].ip, port))
        pid = cluster.nodes[0].agent_pid()
        assert pid
        for label, record_type, name in QUERIES:
            print(f"{label}: {measure(client, pid, record_type, name):,.0f} queries per CPU second of the agent")


if __name__ == "__main__":
    main()
