"""HTTP listeners for the API and the metrics. Only serving imports a library, h11."""

from novacron.http.asgi import Limits
from novacron.http.server import HttpServer, preload_imports

__all__ = ["HttpServer", "Limits", "preload_imports"]
