"""The shipped nginx configuration on an installed host."""

from __future__ import annotations

from pathlib import Path

from bench.servers.tls import Tls
from tests.host.hosts import Host


def put_behind_nginx(host: Host, folder: Path) -> Path:
    """Follow the installation guide, and return the CA of nginx's certificate, which is in *folder*."""
    tls = Tls(folder)
    certificate, key = tls.issue("proxy", names=[host.name, host.address])
    host.path("/etc/ssl/private").mkdir(mode=0o700, exist_ok=True)
    host.path("/etc/ssl/private/novacron-proxy.key").write_bytes(key.read_bytes())
    host.path("/etc/ssl/certs/novacron-proxy.pem").write_bytes(certificate.read_bytes())
    host.configure(api={"trusted_proxies": ["127.0.0.2"], "path_prefix": "/novacron"})
    host.follow("Install nginx")
    return tls.ca_certificate
