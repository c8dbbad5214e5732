"""Configuration: schema, sources and validation.

A key is declared once, in ``schema`` or one of its sections. ``loading`` reads ``files``, variables
and ``options`` into ``layers``, and checks them (``validation``, ``rules``). A component gets a
section by naming its class in the constructor. Commands find their node by a ``shortcut``.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from novacron.config.provenance import Override, Source

__all__ = ["LoadedConfiguration", "Override", "Source", "data_directory_for", "load", "restore"]

if TYPE_CHECKING:
    from novacron.config.loaded import LoadedConfiguration
    from novacron.config.loading import data_directory_for, load, restore
else:

    def __getattr__(name):
        # These import the schema, which most commands do not need.
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("novacron.config.loading"), name)
