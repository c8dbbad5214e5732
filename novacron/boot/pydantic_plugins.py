"""Keeps Pydantic from importing its search for plugins, which a node does not use."""

from __future__ import annotations

import contextlib
import os
import sys
from importlib import import_module
from types import ModuleType

_METADATA = "importlib.metadata"


def import_loader_without_metadata() -> None:
    """Import Pydantic's plugin loader without ``importlib.metadata``, if plugins are disabled.

    With ``zipfile`` and ``email``, that module is 2 % of a boot, and the loader then never calls it.
    Call this before any thread starts, because others would see the placeholder too.
    """
    if os.environ.get("PYDANTIC_DISABLE_PLUGINS") != "__all__" or _METADATA in sys.modules:
        return
    import_module("pydantic.plugin")
    placeholder = ModuleType(_METADATA)
    vars(placeholder)["entry_points"] = lambda **_: ()
    sys.modules[_METADATA] = placeholder
    try:
        # If a later Pydantic needs more, it imports its loader itself, with the real module.
        with contextlib.suppress(ImportError, AttributeError):
            import_module("pydantic.plugin._loader")
    finally:
        del sys.modules[_METADATA]
