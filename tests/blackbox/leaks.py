"""Collects what Muster shows, and searches it for marks in plain and encoded forms."""

import base64
import html
import http.client
import itertools
import json
import re
import secrets
import time
import urllib.parse
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from api_support import DOCUMENT
from sse import Stream

# The text of each source, by a name that tells how to reproduce it.
Texts = dict[str, str]

_CONTEXT_CHARS = 100
# Far below the time after which an agent closes an idle connection.
_REUSE_SECONDS = 2


def new_mark() -> str:
    """Returns a random word that is valid in every name, and that no escaping for JSON, HTML or URLs changes."""
    return f"m{secrets.token_hex(8)}"


def forms(mark: str) -> list[str]:
    """Returns the texts that reveal a mark, also if it was encoded as a part of a longer value."""
    data = mark.encode()
    found = [mark, mark.upper(), data.hex(), data.hex().upper(), "".join(f"%{byte:02X}" for byte in data)]
    # Bytes in Rust's debug format and in JSON.
    found += [separator.join(map(str, data)) for separator in (", ", ",")]
    for start in range(3):
        groups = data[start:][: (len(data) - start) // 3 * 3]
        found += [base64.b64encode(groups).decode(), base64.urlsafe_b64encode(groups).decode()]
    return list(dict.fromkeys(found))


def search(texts: Texts, mark: str) -> Texts:
    """Returns the sources that contain a mark, each with the text around one occurrence."""
    found, wanted = {}, forms(mark)
    for source, text in texts.items():
        for form in wanted:
            if (at := text.find(form)) >= 0:
                found[source] = text[max(0, at - _CONTEXT_CHARS) : at + len(form) + _CONTEXT_CHARS]
                break
    return found


def body_schema(operation: Any) -> Any:
    """Returns the schema of an operation's JSON request, which is empty if it takes none."""
    schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
    return DOCUMENT["components"]["schemas"][schema["$ref"].split("/")[-1]] if "$ref" in schema else schema


def query_parameters(operation: Any) -> dict[str, Any]:
    """Returns the query parameters of an operation by name."""
    return {each["name"]: each for each in operation.get("parameters", []) if each["in"] == "query"}


def expand(path: str, names: Mapping[str, Sequence[str]]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yields a path with each combination of names for its parameters, and those names."""
    for values in itertools.product(*(names[key] for key in re.findall(r"\{(\w+)\}", path))):
        yield re.sub(r"\{\w+\}", "{}", path).format(*values), values


class Reader:
    """Sends requests with a token, and keeps every response with its status and headers in `texts`."""

    def __init__(self, connect: Callable[[], http.client.HTTPConnection], token: str) -> None:
        self.texts: Texts = {}
        self._connect = connect
        self._idle: tuple[http.client.HTTPConnection, float] | None = None
        self._headers = {"Authorization": f"Bearer {token}"}

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, str]:
        """Returns the status and the body of the response."""
        content = None if body is None else json.dumps(body)
        headers = self._headers | ({"Content-Type": "application/json"} if content else {})
        idle, self._idle = self._idle, None
        connection = idle[0] if idle and time.monotonic() < idle[1] else self._connect()
        connection.request(method, path, content, headers)
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
        # An agent may close the connection instead of reading the body of a request that it refuses.
        if content is None and not response.will_close:
            self._idle = connection, time.monotonic() + _REUSE_SECONDS
        self._keep(f"{method} {path} {content or ''}".strip(), f"{response.status}\n{response.headers}{text}")
        return response.status, text

    def stream(self, path: str) -> Stream:
        """Opens a stream, for `read`."""
        return Stream(self._connect(), path, self._headers)

    def read(self, source: str, stream: Stream, last: str) -> None:
        """Keeps the messages of a stream up to the first one that contains `last`, and closes it."""
        with stream:
            self._keep(source, repr(stream.until(lambda message: last in repr(message))))

    def crawl_dashboard(self) -> None:
        """Reads every page and part that the main page links to, directly or indirectly.

        Of the links that differ only in their query, one is read for each page number of a list.
        """
        seen, pending = {("/", "1")}, ["/", "/ui/overview"]
        while pending:
            _, page = self.request("GET", pending.pop())
            for link in map(html.unescape, re.findall(r'="(?:#|/ui)?(/(?!v1/)[^"#]*)"', page)):
                url = urllib.parse.urlsplit(link)
                if (key := (url.path, dict(urllib.parse.parse_qsl(url.query)).get("page", "1"))) not in seen:
                    seen.add(key)
                    pending.append(f"/ui{link}")

    def _keep(self, source: str, text: str) -> None:
        self.texts[source] = self.texts.get(source, "") + text
