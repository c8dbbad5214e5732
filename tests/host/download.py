"""One HTTP download from a small guest, which lasts until it is told to end."""

from __future__ import annotations

import shlex
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from bench.lab.netns import Namespace
from tests.host.guests import in_guest
from tests.host.hosts import DEADLINE_SECONDS, Host, wait_for

SCRIPT = r"""#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
next=0
until [ -e /tmp/enough ]; do
  seq $next $((next + 1999))
  next=$((next + 2000))
  usleep 100000
done
echo "end $next"
"""


class Download:
    def __init__(self, host: Host, vm: str, client: Namespace, address: str) -> None:
        self._host, self._vm = host, vm
        file = "/www/cgi-bin/numbers"
        in_guest(host, vm, f"printf %s {shlex.quote(SCRIPT)} >{file}; chmod +x {file}")
        with client.entered():
            self._stream = socket.create_connection((address, 80), DEADLINE_SECONDS)
        self._stream.sendall(b"GET /cgi-bin/numbers HTTP/1.0\r\n\r\n")
        self._received = bytearray()
        self._pool = ThreadPoolExecutor(1)
        self._reading = self._pool.submit(self._read)

    def _read(self) -> None:
        while chunk := self._stream.recv(65536):
            self._received += chunk

    def wait_for_more(self) -> None:
        before = len(self._received)
        wait_for(lambda: len(self._received) > before or self._reading.done(), "more bytes")
        assert not self._reading.done(), f"the download ended: {self._reading.exception()}"

    def finish(self) -> None:
        """End the download, and compare every byte."""
        in_guest(self._host, self._vm, "touch /tmp/enough")
        self._reading.result(DEADLINE_SECONDS)
        numbers, _, count = self._received.partition(b"\r\n\r\n")[2].partition(b"end ")
        assert count, "the download was cut short"
        is_exact = numbers == b"".join(b"%d\n" % number for number in range(int(count)))
        assert is_exact  # a diff of megabytes would take minutes

    def close(self) -> None:
        with self._stream, suppress(OSError):
            self._stream.shutdown(socket.SHUT_RDWR)
        self._pool.shutdown()
