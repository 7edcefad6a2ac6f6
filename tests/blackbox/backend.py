"""A small HTTP server to run as a service. It has no graceful shutdown: SIGTERM ends it in the middle of a request.

Each response is a JSON object with `node`, `instance`, `version`, `pid` and `peer` (the client's IP address).

    /slow?seconds=S   responds after S seconds (default: 0.2)
    /cpu?seconds=S    uses S seconds of CPU time first
    /health           200, or 503 between requests for /health/fail and /health/pass
    any other path    responds at once
"""

import argparse
import json
import os
import socket
import socketserver
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

_failing = threading.Event()


def backend_service(
    name: str = "web",
    *,
    mode: str = "replicated",
    count: int = 3,
    port: int = 8080,
    publish: int | None = None,
    version: str = "1",
    loopback: bool = False,
    extra: str = "",
    port_extra: str = "",
) -> str:
    """Returns a service with the task `main` and the port `http`. Further tables of the task can be appended.

    `extra` holds further keys and tables of the service, and `port_extra` further keys of the port. With `loopback`,
    for `Cluster(distinct_ips=True)`, the instance on nN listens on 127.0.0.N only, and `/health` is not checked.
    """
    command = [sys.executable, "-I", str(Path(__file__).resolve()), "--port", str(port), "--version", version]
    health = "notify = true" if loopback else f'http = "http://127.0.0.1:{port}/health"\ntimeout = "5s"'
    lines = [
        f'[[service]]\nname = "{name}"\nmode = "{mode}"',
        f"count = {count}" if mode == "replicated" else "",
        extra,
        f'[[service.port]]\nname = "http"\nport = {port}',
        f"publish = {publish}" if publish else "",
        port_extra,
        '[[service.task]]\nname = "main"',
        f"[service.task.exec]\ncommand = {json.dumps([*command, '--loopback'] if loopback else command)}",
        f"[service.task.health]\n{health}",
    ]
    return "".join(f"{line}\n" for line in lines if line)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024
    version = ""

    def handle_error(self, request: object, client_address: object) -> None:
        if not isinstance(sys.exception(), ConnectionError):
            print(f"request from {client_address} failed: {sys.exception()!r}", file=sys.stderr)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        seconds = float(parse_qs(url.query).get("seconds", ["0.2"])[0])
        match url.path:
            case "/slow":
                time.sleep(seconds)
            case "/cpu":
                end = time.thread_time() + seconds
                while time.thread_time() < end:
                    pass
            case "/health/fail":
                _failing.set()
            case "/health/pass":
                _failing.clear()
        identity = {
            "node": os.environ.get("MUSTER_NODE", ""),
            "instance": int(os.environ.get("MUSTER_INSTANCE", "0")),
            "version": self.server.version,
            "pid": os.getpid(),
            "peer": self.client_address[0],
        }
        body = json.dumps(identity).encode()
        self.send_response(503 if url.path == "/health" and _failing.is_set() else 200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=8080)
    parser.add_argument("--version", default="1")
    parser.add_argument("--loopback", action="store_true", help="listen on 127.0.0.N if MUSTER_NODE is nN")
    options = parser.parse_args()
    host = f"127.0.0.{os.environ['MUSTER_NODE'].removeprefix('n')}" if options.loopback else "0.0.0.0"
    with Server((host, options.port), Handler) as server:
        server.version = options.version
        if path := os.environ.get("NOTIFY_SOCKET"):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
                notify.sendto(b"READY=1", "\0" + path[1:] if path.startswith("@") else path)
        server.serve_forever()


if __name__ == "__main__":
    main()
