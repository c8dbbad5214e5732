"""HTTP listeners for the API and the metrics: serving ASGI within limits, stopping.

Importing this costs nothing third-party; serving imports h11.
"""

from __future__ import annotations

from novacron.http.server import HttpServer, Limits, preload_imports

__all__ = [
    "HttpServer",
    "Limits",
    "preload_imports",
]
