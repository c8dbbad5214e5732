"""A read-through cache: in this process's memory, and optionally in a Redis that the nodes share."""

from __future__ import annotations

from novacron.cache.component import Cache
from novacron.cache.memory import Listener, Loader

__all__ = ["Cache", "Listener", "Loader"]
