"""A web server on loopback, for nodes to download images from."""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

_files: dict[str, bytes] = {}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        content = _files[self.path]
        with suppress(ConnectionError):  # The download was cancelled, or its node killed.
            self.send_response(200)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        pass


@cache
def _port() -> int:
    """Started at first use, so that it listens in the run's network namespace."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def publish(name: str, content: bytes) -> str:
    """The URL of *content*, which replaces what was published before."""
    _files.clear()
    _files[f"/{name}"] = content
    return f"http://127.0.0.1:{_port()}/{name}"
