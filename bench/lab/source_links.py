"""The link between a test and its source host, which can be cut, reset and slowed down."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable

from bench.lab.netns import Namespace, Veth

SSH_PORT = 22


class Cable:
    """A veth pair, for clients that have a network namespace of their own."""

    port = SSH_PORT

    def __init__(self, veth: Veth) -> None:
        self._veth = veth
        self.host = veth.address_b

    def cut(self) -> None:
        """Let nothing pass, and tell neither end."""
        self._veth.down()

    def restore(self) -> None:
        self._veth.up()

    def reset(self) -> None:
        """Abort the present connections."""
        for flow in self._veth.b.flows():
            self._veth.b.kill_flow(flow)

    def limit(self, bits_per_second: float | None) -> None:
        if bits_per_second:
            self._veth.shape(bits_per_second)
        else:
            self._veth.remove_rate_limit()

    def carried_bytes(self) -> int:
        return self._veth.carried_bytes()

    def close(self) -> None:
        pass


class Relay:
    """A port on the test's own loopback that leads to the source. It can be disturbed like a Cable."""

    host = "127.0.0.1"

    def __init__(self, source: Namespace, source_port: int = SSH_PORT) -> None:
        self._source, self._source_port = source, source_port
        self._listener = socket.create_server((self.host, 0))
        self.port = self._listener.getsockname()[1]
        self.received_bytes = 0
        """What has come from the source."""
        self._bits_per_second: float | None = None
        self._is_up = threading.Event()
        self._is_up.set()
        self._sockets: list[socket.socket] = []
        self._threads: list[threading.Thread] = []
        self._start(self._accept)

    def cut(self) -> None:
        self._is_up.clear()

    def restore(self) -> None:
        self._is_up.set()

    def reset(self) -> None:
        for end in [*self._sockets]:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def limit(self, bits_per_second: float | None) -> None:
        self._bits_per_second = bits_per_second

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self.restore()
        self.reset()
        for thread in self._threads:
            thread.join()
        for one in (self._listener, *self._sockets):
            one.close()

    def _start(self, function: Callable[..., None], *arguments: object) -> None:
        self._threads.append(thread := threading.Thread(target=function, args=arguments))
        thread.daemon = True
        thread.start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                with self._source.entered():
                    far = socket.socket()
                self._sockets += [near, far]
                if far.connect_ex((self.host, self._source_port)):
                    near.close()
                    continue
                for end in (near, far):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._start(self._pass_on, near, far, False)
                self._start(self._pass_on, far, near, True)

    def _pass_on(self, origin: socket.socket, target: socket.socket, is_response: bool) -> None:
        with contextlib.suppress(OSError):
            while data := origin.recv(16384 if self._bits_per_second else 262144):
                self._is_up.wait()
                if is_response:
                    self.received_bytes += len(data)
                if rate := self._bits_per_second:
                    time.sleep(len(data) * 8 / rate)
                target.sendall(data)
        self._is_up.wait()
        for end in (origin, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
