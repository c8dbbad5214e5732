"""Derives an image's name from its source. Light enough for the command line to import."""

from __future__ import annotations

import re
import urllib.parse
from typing import TYPE_CHECKING

from novacron.parsing.project_names import full_name, project_of

if TYPE_CHECKING:
    from typing import Protocol

    class _Content(Protocol):
        @property
        def name(self) -> str: ...
        @property
        def sha256(self) -> str: ...


_PART = r"[A-Za-z0-9](?:[A-Za-z0-9.-]{0,29}[A-Za-z0-9])?"
CATALOG_NAME = f"{_PART}/{_PART}"
PROJECT_PREFIX = r"(?:[A-Za-z0-9-]{1,32}_)?"
KNOWN_SUFFIXES = re.compile(r"(\.(qcow2?|img|raw|iso|bin|boot|disk))+$", re.I)
_VENDOR_SUFFIXES = re.compile(r"(\.(vmdk|vhdx?|vdi|ova|zip|tar|t?(gz|xz|bz2|zst)|lz4))+$", re.I)


def file_name_of(source: str) -> str:
    """Return the last part of a path or URL."""
    if "://" in source:
        source = urllib.parse.unquote(urllib.parse.urlsplit(source).path)
    return source.rstrip("/").replace("\\", "/").rpartition("/")[2]


def name_from_source(source: str) -> str:
    """Derive an image name such as ``debian-12-generic-amd64`` from a file name or URL."""
    stem = KNOWN_SUFFIXES.sub("", _VENDOR_SUFFIXES.sub("", file_name_of(source)))
    return re.sub(r"[^A-Za-z0-9.]+", "-", stem)[:63].strip("-.") or "image"


def is_catalog_name(reference: str | None) -> bool:
    """Return whether *reference* is like ``debian/13``, or ``shop_debian/13`` in a project."""
    return bool(re.fullmatch(PROJECT_PREFIX + CATALOG_NAME, reference or ""))


def content_reference(image: _Content) -> str:
    """Return the reference that means an image's content on any node, such as ``shop_SHA256``.

    Equal content is one image only within a project. Otherwise a project's VMs would come to depend
    on the image of another, which could not delete it, and would see their names.
    """
    return full_name(project_of(image.name), image.sha256)


def stored_name(reference: str) -> str:
    """Return ``debian-13`` for the catalog's ``debian/13``, and other references unchanged."""
    return reference.lower().replace("/", "-") if is_catalog_name(reference) else reference
