"""The plain process of survival.py. It responds to each line with its host and an ID of this run."""

import os
import socket
import socketserver
import sys
from contextlib import suppress

IDENTITY = f"{socket.gethostname()} {os.urandom(8).hex()}\n".encode()


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        with suppress(OSError):
            for _ in self.rfile:
                self.wfile.write(IDENTITY)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 128


if __name__ == "__main__":
    Server(("", int(sys.argv[1])), Handler).serve_forever()
