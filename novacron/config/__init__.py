"""Configuration: schema, sources and validation.

A key is declared once, in ``schema`` or one of its sections. ``loading`` reads ``files``, variables
and ``options`` into ``layers``, and checks them (``validation``, ``rules``). A component gets a
section by naming its class in the constructor.
"""

from novacron.config.loaded import LoadedConfiguration
from novacron.config.loading import data_directory_for, load, restore
from novacron.config.provenance import Override, Source

__all__ = ["LoadedConfiguration", "Override", "Source", "data_directory_for", "load", "restore"]
