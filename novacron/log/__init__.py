"""Logging on the standard library: formatted, redacted, and written without blocking callers.

Code logs with ``logging.getLogger("novacron.<package>")`` and gives fields as ``extra={…}``.
structlog would add 18 to 45 ms to every boot; our libraries import ``logging`` anyway.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from novacron.log.formatters import bind
from novacron.log.redaction import register_secret

if TYPE_CHECKING:
    from novacron.log.component import Logger

__all__ = ["Logger", "bind", "register_secret"]


def __getattr__(name: str) -> Any:
    # The entry point configures logging before it imports what a component needs.
    if name == "Logger":
        from novacron.log.component import Logger

        return Logger
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
