#!/usr/bin/env python3
"""Receives Muster's webhooks, verifies their signatures, and prints each event once.

pip install standardwebhooks
python3 webhook-receiver.py --key-file ops.key --port 8080
"""

import argparse
import json
import threading
from collections import deque
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from standardwebhooks import Webhook, WebhookVerificationError

MAX_BODY_BYTES = 1024 * 1024
REMEMBERED_IDS = 10_000


class Receiver(ThreadingHTTPServer):
    """Holds the key and the latest delivery IDs. A production receiver stores the IDs durably."""

    def __init__(self, address: tuple[str, int], key: str) -> None:
        super().__init__(address, Handler)
        self.webhook = Webhook(key)
        self.seen: deque[str] = deque(maxlen=REMEMBERED_IDS)
        self.lock = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    """Handles one delivery."""

    server: Receiver
    timeout = 10

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > MAX_BODY_BYTES:
            self.send_error(HTTPStatus.BAD_REQUEST, "missing or excessive Content-Length")
            return
        try:
            event = self.server.webhook.verify(self.rfile.read(int(length)), dict(self.headers))
        except (WebhookVerificationError, ValueError):
            self.send_error(HTTPStatus.UNAUTHORIZED, "invalid signature or timestamp")
            return
        with self.server.lock:
            if self.headers["webhook-id"] not in self.server.seen:
                # Process the event before responding: Muster does not retry after a 2xx status.
                print(json.dumps(event), flush=True)
                self.server.seen.append(self.headers["webhook-id"])
        self.send_response(HTTPStatus.NO_CONTENT)
        self.end_headers()


def main() -> None:
    parser = argparse.ArgumentParser(description="Print the events of a Muster webhook.")
    parser.add_argument("--key-file", type=Path, required=True, help="file with the signing key")
    parser.add_argument("--address", default="127.0.0.1", help="address to listen on (default: %(default)s)")
    parser.add_argument("--port", type=int, default=8080, help="port to listen on (default: %(default)s)")
    arguments = parser.parse_args()
    Receiver((arguments.address, arguments.port), arguments.key_file.read_text().strip()).serve_forever()


if __name__ == "__main__":
    main()
