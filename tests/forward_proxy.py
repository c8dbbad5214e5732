"""An HTTP proxy on loopback. Whatever host it is asked for, it connects to that port of 127.0.0.1."""

from __future__ import annotations

import os
import re
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

from tests.waiting import DEADLINE


class ForwardProxy(socketserver.ThreadingTCPServer):
    daemon_threads = False

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.port = self.server_address[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.heads: list[str] = []
        """What each connection began with."""
        self.refusal = 0
        """The status to answer with instead of connecting."""

    @property
    def asked(self) -> list[str]:
        """Method and target of each request."""
        return [head.partition(" HTTP/")[0] for head in self.heads]


class _Handler(socketserver.BaseRequestHandler):
    server: ForwardProxy

    def handle(self) -> None:
        client: socket.socket = self.request
        client.settimeout(DEADLINE)
        with suppress(OSError):
            data = client.recv(65536)
            self.server.heads.append(data.decode("latin-1"))
            found = re.match(rb"([A-Z]+) (?:http://)?[^/ ]*:(\d+)[/ ]", data)
            if self.server.refusal or found is None:
                status = self.server.refusal or 400
                client.sendall(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status)
                client.shutdown(socket.SHUT_WR)
                while client.recv(65536):  # Unread data would reset the connection.
                    pass
                return
            with socket.create_connection(("127.0.0.1", int(found[2])), 60) as server:
                if found[1] == b"CONNECT":
                    client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                else:
                    server.sendall(re.sub(rb"http://[^/ ]*", b"", data, count=1))
                while ready := select.select([client, server], [], [], 60)[0]:
                    if not (data := ready[0].recv(65536)):
                        return
                    (server if ready[0] is client else client).sendall(data)


@contextmanager
def forward_proxy() -> Iterator[ForwardProxy]:
    with ForwardProxy() as proxy:
        thread = threading.Thread(target=proxy.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
            thread.join(DEADLINE)


def clear_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the developer's own proxy out of a test."""
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
