"""Real nginx on loopback, run from the shipped ``configs/nginx/novacron.conf``.

Start the node with :data:`SETTINGS`, then::

    with nginx(tmp_path / "nginx", f"127.0.0.1:{api_port}") as proxy:
        httpx.get(f"{proxy.url}/api/v1/whoami", verify=proxy.tls_context(), ...)
"""

from __future__ import annotations

import os
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.processes import free_port
from bench.servers.tls import Tls
from tests.prerequisites import unavailable
from tests.waiting import DEADLINE

SHIPPED = Path(__file__).parents[1] / "configs/nginx/novacron.conf"
PATH_PREFIX = "/novacron"
PROXY_ADDRESS = "127.0.0.2"
SETTINGS = {"api.trusted_proxies": f"[{PROXY_ADDRESS}]", "api.path_prefix": PATH_PREFIX}
"""What the shipped file asks of the node, as values for ``--set``."""

START_TIMEOUT_SECONDS = DEADLINE


@dataclass(frozen=True)
class Nginx:
    port: int
    ca_file: Path
    """Has issued nginx's certificate, for 127.0.0.1 and localhost."""
    error_log: Path

    @property
    def origin(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        """Where the node is, without a slash at the end."""
        return self.origin + PATH_PREFIX

    def tls_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.ca_file)


@contextmanager
def nginx(folder: Path, upstream: str, node_ca: Path | None = None) -> Iterator[Nginx]:
    """nginx with its files in *folder*, before the node at *upstream* (host:port).

    With *node_ca*, the node speaks TLS, and the file is edited as its comments say.

    The node need not run yet, and may restart on the same port; nginx answers 502 meanwhile.
    """
    program = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if program is None:
        unavailable("nginx is not installed (Debian: apt-get install nginx)")
    tls = Tls(folder)
    proxy = Nginx(free_port(), tls.ca_certificate, folder / "error.log")
    site = SHIPPED.read_text()
    for shipped, here in {
        "server 127.0.0.1:7400;": f"server {upstream};",
        "listen 8443 ": f"listen 127.0.0.1:{proxy.port} ",
        "/etc/ssl/certs/novacron-proxy.pem": f'"{tls.certificate}"',
        "/etc/ssl/private/novacron-proxy.key": f'"{tls.private_key}"',
    }.items():
        assert site.count(shipped) == 1, shipped
        site = site.replace(shipped, here)
    if node_ca is not None:
        site = site.replace("http://novacron", "https://novacron").replace("grpc://", "grpcs://")
        site = site.replace("#proxy_ssl", "proxy_ssl").replace("#grpc_ssl", "grpc_ssl")
        site = site.replace("/etc/nginx/novacron-ca.pem", f'"{node_ca}"')
        site = site.replace("node-a;", "localhost;")
    (folder / "novacron.conf").write_text(site)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (folder / "nginx.conf").write_text(
        ("user root;\n" if os.geteuid() == 0 else "")
        + "daemon off; master_process off; pid nginx.pid; events {}\n"
        + "http { access_log access.log; include novacron.conf;\n"
        + "".join(f"{kind}_temp_path temp;\n" for kind in kinds)
        + "}\n"
    )
    command = [program, "-p", str(folder), "-e", str(proxy.error_log), "-c", "nginx.conf"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT_SECONDS
            while not _accepts(proxy.port):
                assert process.poll() is None, proxy.error_log.read_text()
                assert time.monotonic() < deadline, "nginx does not listen"
                time.sleep(0.02)
            yield proxy
        finally:
            process.kill()


def _accepts(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
