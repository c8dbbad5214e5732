"""Calls of a node's REST interface, whatever it answers."""

from __future__ import annotations

import json
import ssl
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from tests.waiting import DEADLINE


def call(
    method: str, address: str, path: str, data: Path, body: Any = None, token: str | None = None
) -> tuple[int, Any]:
    """Status and answer. *data* is the node's data directory: whose authority is trusted, and whose
    administrator asks unless there is a *token*."""
    secret = token or (data / "secrets" / "admin.token").read_text().strip()
    request = urllib.request.Request(
        f"https://{address}/api/v1/{path}",
        method=method,
        data=None if body is None else json.dumps(body).encode(),
        headers={"Authorization": f"Bearer {secret}", "Content-Type": "application/json"},
    )
    trusted = ssl.create_default_context(cafile=data / "pki" / "ca.pem")
    try:
        with urllib.request.urlopen(request, timeout=DEADLINE, context=trusted) as answer:
            status, text = answer.status, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            status, text = error.code, error.read()
    return status, json.loads(text) if text else None
