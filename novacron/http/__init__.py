"""HTTP listeners for the API and the metrics. Only serving imports a library, h11."""

from novacron.http.asgi import HttpLimits
from novacron.http.server import HttpServer, preload_imports

__all__ = ["HttpLimits", "HttpServer", "preload_imports"]
