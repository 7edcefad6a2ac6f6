"""An HTTP server for tests of routes. Like `backend.py`, it has no graceful shutdown.

Each response is a JSON object with `service`, `node`, `version`, `method`, `path`, `body_bytes`, `peer_port` and
`headers` (lists of values by lower-case name). The query selects further behaviour:

    seconds=S   responds after S seconds
    status=N    responds with this status
    id=TEXT     first appends "METHOD TEXT" to the journal, which all instances share
    drop=1      closes the connection without a response
    drop=head   closes the connection inside the head of the response
    cookies=N   sets N cookies of 4,000 bytes
    end=close   responds with "row" and no length, and closes the connection
    end=reset   the same, but resets the connection

A fault is a file named JOURNAL.NODE or JOURNAL.VERSION. It holds `PATH?QUERY`, and adds that query to the requests for
the path on this node or version.

A request with `Upgrade: websocket` is accepted, and all bytes that follow are echoed.
"""

import argparse
import base64
import contextlib
import hashlib
import json
import os
import socket
import socketserver
import struct
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

# RFC 6455, section 1.3.
_WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024
    options: argparse.Namespace


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def query(self) -> dict[str, str]:
        own, options = urlsplit(self.path), self.server.options
        urls = [own]
        for suffix in (os.environ.get("MUSTER_NODE", ""), options.version):
            with contextlib.suppress(OSError):
                urls.append(urlsplit(Path(f"{options.journal}.{suffix}").read_text()))
        return {key: value for url in urls if url.path == own.path for key, value in parse_qsl(url.query)}

    def respond(self) -> None:
        query = self.query()
        received = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        if "id" in query:
            with open(self.server.options.journal, "a") as journal:
                journal.write(f"{self.command} {query['id']}\n")
        time.sleep(float(query.get("seconds", "0")))
        if "drop" in query:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nx-a: " if query["drop"] == "head" else b"")
            self.close_connection = True
        elif "end" in query:
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\nrow")
            self.close_connection = True
            if query["end"] == "reset":
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                # The server would first shut the connection down in order.
                os.close(self.connection.detach())
        elif self.headers.get("Upgrade") == "websocket":
            self.echo()
        else:
            fields = {
                "service": os.environ.get("MUSTER_SERVICE", ""),
                "node": os.environ.get("MUSTER_NODE", ""),
                "version": self.server.options.version,
                "method": self.command,
                "path": self.path,
                "body_bytes": len(received),
                "peer_port": self.client_address[1],
                "headers": {name.lower(): self.headers.get_all(name) for name in self.headers},
            }
            body = json.dumps(fields).encode()
            # One packet, so that a crash cannot fall between the head and the body. No proxy can repeat such a request.
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
            self.send_response(int(query.get("status", "200")))
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            for number in range(int(query.get("cookies", "0"))):
                self.send_header("Set-Cookie", f"c{number}={'x' * 4000}")
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)

    def do_GET(self) -> None:
        self.respond()

    do_HEAD = do_OPTIONS = do_PUT = do_DELETE = do_POST = do_PATCH = do_GET

    def echo(self) -> None:
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + _WEBSOCKET_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        self.end_headers()
        while data := self.connection.recv(4096):
            self.connection.sendall(data)
        self.close_connection = True

    def log_message(self, format: str, *arguments: object) -> None:
        pass


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--version", default="1")
    parser.add_argument("--journal", default=os.devnull)
    options = parser.parse_args()
    with Server(("0.0.0.0", options.port), Handler) as server:
        server.options = options
        server.serve_forever()


if __name__ == "__main__":
    main()
