"""An identity provider with one person, who confirms every device at once.

It answers only a client with the right secret, so a login shows that a node has opened the sealed one.
"""

from __future__ import annotations

import base64
import http.server
import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey

PORT = 7481
ISSUER = f"http://127.0.0.1:{PORT}"
CLIENT_ID = "novacron"
CLIENT_SECRET = "known-to-the-provider"
PERSON = {"sub": "subject-1", "preferred_username": "visitor", "groups": ["platform"]}

_CREDENTIALS = f"Basic {base64.b64encode(f'{CLIENT_ID}:{CLIENT_SECRET}'.encode()).decode()}"
_METADATA = {
    "issuer": ISSUER,
    "authorization_endpoint": f"{ISSUER}/authorize",
    "device_authorization_endpoint": f"{ISSUER}/device",
    "token_endpoint": f"{ISSUER}/token",
    "jwks_uri": f"{ISSUER}/keys",
}
_DEVICE = {"device_code": "1", "user_code": "1", "verification_uri": ISSUER, "expires_in": 3600}


@contextmanager
def identity_provider() -> Iterator[None]:
    """Call within :mod:`tests.compat.enclosure`, where :data:`PORT` is free."""
    key = ECKey.generate_key("P-256", auto_kid=True)

    def tokens() -> dict[str, str]:
        claims = {"iss": ISSUER, "aud": CLIENT_ID, "exp": int(time.time()) + 3600, **PERSON}
        signed = jwt.encode({"alg": "ES256", "kid": key.kid}, claims, key)
        return {"id_token": signed, "access_token": "unused"}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            keys = {"keys": [key.as_dict(private=False)]}
            self._answer(200, keys if self.path == "/keys" else _METADATA)

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            if self.headers["Authorization"] == _CREDENTIALS:
                self._answer(200, tokens() if self.path == "/token" else _DEVICE)
            else:
                self._answer(401, {"error": "invalid_client"})

        def _answer(self, status: int, document: Any) -> None:
            body = json.dumps(document).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: Any) -> None:
            """Requests are of no interest."""

    with http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()
