"""HTTP listeners for the API and the metrics: serving ASGI within limits, stopping.

Importing this costs nothing third-party; serving imports h11.
"""

from novacron.http.asgi import Limits
from novacron.http.server import HttpServer, preload_imports

__all__ = ["HttpServer", "Limits", "preload_imports"]
