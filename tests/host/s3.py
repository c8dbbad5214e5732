"""An S3 server away from the hosts' LAN, with TLS and a private CA, and behind a link that can stall."""

from __future__ import annotations

import math
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from bench.lab.netns import Namespace
from bench.servers.tls import Tls
from tests.host.hosts import Site, wait_for
from tests.vm.backups.servers import s3_command

NAME, ADDRESS = "s3.example.com", "203.0.113.9"
ACCESS_KEY_ID, SECRET_KEY = "novacron", "a/secret+for-the-bucket"
_SERVER = "127.0.0.1", 7443


class Link:
    """Relays the hosts' connections. Counting bytes stalls a transfer halfway, however slow the machine is."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._changed = threading.Condition()
        self._bytes_left = math.inf
        with namespace.entered():
            self._listener = socket.create_server((ADDRESS, 443))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    @contextmanager
    def stalling_after(self, count_bytes: int) -> Iterator[None]:
        self._bytes_left = count_bytes
        try:
            yield
        finally:
            with self._changed:
                self._bytes_left = math.inf
                self._changed.notify_all()

    def is_stalled(self) -> bool:
        return self._bytes_left <= 0

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, self._namespace.entered(), socket.create_connection(_SERVER) as server:
            for end in client, server:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=self._relay, args=[server, client], daemon=True)
            responses.start()
            self._relay(client, server)
            responses.join()

    def _relay(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                with self._changed:
                    self._changed.wait_for(lambda: not self.is_stalled())
                    self._bytes_left -= len(data)
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class S3:
    def __init__(self, site: Site, cleanup: ExitStack) -> None:
        self._namespace = site.add_server(NAME, ADDRESS)
        folder = site.directory / "s3"
        tls = Tls(folder)
        self.ca_certificate = tls.ca_certificate
        issued = tls.issue("s3", names=[NAME, _SERVER[0]])
        certificate, key = (path.relative_to(folder) for path in issued)
        command = [
            *("setpriv", "--pdeathsig=KILL", *s3_command(folder, ACCESS_KEY_ID, SECRET_KEY)),
            *(f"-s3.port={_SERVER[1]}", f"-s3.cert.file={certificate}", f"-s3.key.file={key}"),
        ]
        with (folder / "log").open("w") as log:
            server = self._namespace.spawn(command, cwd=folder, stdout=log, stderr=log)
        cleanup.callback(server.wait)
        cleanup.callback(server.kill)

        def listens() -> bool:
            assert server.poll() is None, (folder / "log").read_text()[-3000:]
            with self._namespace.entered(), socket.socket() as probe:
                return probe.connect_ex(_SERVER) == 0

        wait_for(listens, "the S3 server")
        self.link = Link(self._namespace)
        cleanup.callback(self.link.close)

    def upload(self, directory: Path, path: str) -> None:
        self._rclone("copy", str(directory), f":s3:{path}")

    def names(self, path: str) -> list[str]:
        return self._rclone("lsf", f":s3:{path}").split()

    def _rclone(self, *arguments: str) -> str:
        """Also while the link stalls."""
        options = (
            *("--config=", f"--ca-cert={self.ca_certificate}", "--s3-provider=Other"),
            "--s3-endpoint=https://{}:{}".format(*_SERVER),
            *(f"--s3-access-key-id={ACCESS_KEY_ID}", f"--s3-secret-access-key={SECRET_KEY}"),
        )
        # Without this machine's proxies and credentials.
        clean = "env", "-i", f"PATH={os.environ['PATH']}"
        return self._namespace.run([*clean, "rclone", *options, *arguments])
