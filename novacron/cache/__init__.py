"""A read-through cache in local memory, optionally backed by a shared Redis."""

from novacron.cache.component import Cache
from novacron.cache.memory import Listener, Loader

__all__ = ["Cache", "Listener", "Loader"]
