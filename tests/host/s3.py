"""An S3 server away from the hosts' LAN: Ceph's gateway with TLS, behind a link that can stall."""

from __future__ import annotations

import math
import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from bench.lab.netns import Namespace
from bench.servers.tls import Tls
from tests.ceph import ceph_cluster
from tests.host.builds import run
from tests.host.hosts import Site, wait_for

NAME, ADDRESS = "s3.example.com", "203.0.113.9"
ACCESS_KEY_ID, SECRET_KEY = "novacron", "a/secret+for-the-bucket"
_GATEWAY = "127.0.0.1", 7443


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
        with client, self._namespace.entered(), socket.create_connection(_GATEWAY) as gateway:
            for end in client, gateway:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=self._relay, args=[gateway, client], daemon=True)
            responses.start()
            self._relay(client, gateway)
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
        tls = Tls(site.directory / "s3")
        self.ca_certificate = tls.ca_certificate
        certificate, key = tls.issue("s3", names=[NAME, _GATEWAY[0]])
        frontend = "beast ssl_endpoint={}:{} tcp_nodelay=1".format(*_GATEWAY)
        with self._namespace.entered():
            ceph = cleanup.enter_context(ceph_cluster())
            # The gateway creates six pools.
            ceph.ceph("config", "set", "global", "osd_pool_default_pg_num", "1")
            options = ["-c", ceph.config, "-n", "client.admin", "--rgw-num-control-oids=1"]
            keys = f"--access-key={ACCESS_KEY_ID}", f"--secret={SECRET_KEY}"
            run("radosgw-admin", *options, "user", "create", "--uid=u", "--display-name=u", *keys)
            options += [
                f"--rgw-frontends={frontend} ssl_certificate={certificate} ssl_private_key={key}",
                *(f"--rgw-dns-name={NAME}", "--rgw-thread-pool-size=8"),
                *("--rgw-enable-gc-threads=false", "--rgw-enable-lc-threads=false"),
                *("--rgw-gc-max-objs=1", "--rgw-lc-max-objs=1", "--rgw-dynamic-resharding=false"),
            ]
            command = ["setpriv", "--pdeathsig=KILL", "radosgw", "-f", *options]
            ceph.daemons.append(gateway := subprocess.Popen(command, stdout=subprocess.DEVNULL))

        def listens() -> bool:
            assert gateway.poll() is None, (ceph.root / "client.admin.log").read_text()[-3000:]
            with self._namespace.entered(), socket.socket() as probe:
                return probe.connect_ex(_GATEWAY) == 0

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
            *("--config=", f"--ca-cert={self.ca_certificate}", "--s3-provider=Ceph"),
            "--s3-endpoint=https://{}:{}".format(*_GATEWAY),
            *(f"--s3-access-key-id={ACCESS_KEY_ID}", f"--s3-secret-access-key={SECRET_KEY}"),
        )
        # Without this machine's proxies and credentials.
        clean = "env", "-i", f"PATH={os.environ['PATH']}"
        return self._namespace.run([*clean, "rclone", *options, *arguments])
