"""Keeps Pydantic from looking for plugins: NovaCron has none, and the search delays each start."""

from __future__ import annotations

import os
import sys
from types import ModuleType


def disable_plugins() -> None:
    """Disable Pydantic's plugins, unless the environment chooses some. Call before using it."""
    if os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__") == "__all__":
        # Pydantic's loader imports importlib.metadata before it reads that variable: 4 % of a boot.
        loader = ModuleType("pydantic.plugin._loader")
        vars(loader)["get_plugins"] = tuple
        sys.modules.setdefault(loader.__name__, loader)
