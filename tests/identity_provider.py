"""A real OpenID Connect provider over TLS: npm's oidc-provider, as oidc/package-lock.json names it.

    with identity_provider(tmp_path / "idp", ["https://127.0.0.1:8443/novacron/"]) as provider:
        provider.set_person("u1", preferred_username="ada", groups=["platform"])
        client.post("/api/v1/provider", json=provider.request())

Its login page has the field "Account", for the subject, and the button "Sign in".
"""

from __future__ import annotations

import json
import re
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx

from bench.processes import free_port
from bench.servers.tls import Tls
from tests import npm
from tests.waiting import DEADLINE

CLIENT_ID = "novacron"
CLIENT_SECRET = "a client secret: +/&%"


class IdentityProvider:
    def __init__(self, folder: Path, redirect_uris: Sequence[str], host: str, name: str) -> None:
        tls, port = Tls(folder), 443 if name else free_port()
        certificate, private_key = tls.issue("provider", names=[name or host])
        self.issuer = f"https://{name}" if name else f"https://{host}:{port}"
        self.ca_file = tls.ca_certificate
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        self._settings: dict[str, Any] = {
            "issuer": self.issuer,
            "host": host,
            "port": port,
            "certificate": str(certificate),
            "private_key": str(private_key),
            "client_id": CLIENT_ID,
            "client_secret": CLIENT_SECRET,
            "redirect_uris": list(redirect_uris),
            "people": {},
        }

    def request(self) -> dict[str, str]:
        """The body of ``POST /provider`` that makes a cluster use this provider."""
        client = {"client_id": CLIENT_ID, "client_secret": CLIENT_SECRET}
        return {"issuer": self.issuer, "ca_certificate": self.ca_file.read_text(), **client}

    def set_person(self, subject: str, **claims: object) -> None:
        self._settings["people"][subject] = claims
        self._save()

    def start(self, *, claims_in_id_token: bool = False) -> None:
        """Start it with a new signing key. By default only userinfo has the names and groups."""
        self._settings["claims_in_id_token"] = claims_in_id_token
        command = [
            "node",
            str(npm.installed(npm.IDENTITY_PROVIDER) / "provider.js"),
            str(self._save()),
        ]
        with (log := self._folder / "stderr.log").open("ab") as stderr:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr
            )
        assert self._process.stdout is not None
        assert b"listening\n" in self._process.stdout, log.read_text()

    def stop(self) -> None:
        if self._process is not None:
            with self._process:
                self._process.kill()
            self._process = None

    def sign_in(self, url: str, subject: str) -> httpx.URL:
        """Do what a person does at an authorization or device *url*; return where that leads."""
        context = ssl.create_default_context(cafile=self.ca_file)
        with httpx.Client(verify=context, trust_env=False, timeout=DEADLINE) as browser:
            page = browser.get(url)
            for _ in range(12):
                if page.next_request is not None:
                    if not str(page.next_request.url).startswith(self.issuer):
                        return page.next_request.url
                    page = browser.send(page.next_request)
                elif "<form" in page.text:
                    hidden = dict(re.findall(r'name="(\w+)" value="([^"]*)"', page.text))
                    action = re.search(r'action="([^"]+)"', page.text)
                    target = action[1] if action else page.url
                    page = browser.post(target, data={**hidden, "account": subject})
                else:
                    break
        assert "Confirmed" in page.text, page.text
        return page.url

    def _save(self) -> Path:
        (path := self._folder / "settings.json").write_text(json.dumps(self._settings))
        return path


@contextmanager
def identity_provider(
    folder: Path, redirect_uris: Sequence[str], host: str = "127.0.0.1", name: str = ""
) -> Iterator[IdentityProvider]:
    """A running provider with its files in *folder*, on the local address *host*.

    With a DNS *name* it takes port 443, which needs a network namespace of the test's own.
    """
    provider = IdentityProvider(folder, redirect_uris, host, name)
    try:
        provider.start()
        yield provider
    finally:
        provider.stop()
