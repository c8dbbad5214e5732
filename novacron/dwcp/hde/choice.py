"""Parses a transfer's codec option: ``auto``, ``off``, ``lz4``, ``zstd`` or ``zstd:LEVEL``."""

from __future__ import annotations

import re
from typing import Final

from novacron.config.schema import HdeSettings
from novacron.dwcp.link import Coding

MIN_LEVEL: Final = -7
MAX_LEVEL: Final = 19
"""zstd levels; higher ones only add windows larger than any chunk."""
_CHOICE: Final = re.compile(r"|auto|off|lz4|zstd(:-?[0-9]{1,2})?")
_POLICIES: Final = {"auto": "adaptive", "off": "off"}


def validate_codec(text: str) -> str:
    """Return why *text* is not a valid codec option, or "" if it is valid."""
    if _CHOICE.fullmatch(text) is None:
        return "the codec must be auto, off, lz4, zstd or zstd:LEVEL"
    level = text.partition(":")[2]
    if level and not MIN_LEVEL <= int(level) <= MAX_LEVEL:
        return f"the zstd level must be from {MIN_LEVEL} to {MAX_LEVEL}"
    return ""


def default_coding(settings: HdeSettings) -> Coding:
    """Return the default encoding configured in ``dwcp.hde``."""
    plain = Coding("off", "zstd", settings.level, level_max=settings.level_max)
    return parse_coding(settings.codec, plain)


def parse_coding(text: str, node: Coding) -> Coding:
    """Return the encoding for a validated codec option, with defaults from *node*."""
    if not text:
        return node
    codec, _, level = text.partition(":")
    policy = _POLICIES.get(codec, "fixed")
    if policy != "fixed":
        return node._replace(policy=policy)
    if codec == "lz4":
        return node._replace(policy=policy, codec=codec, level=1)
    usual = node.level if node.codec == codec else Coding().level
    return node._replace(policy=policy, codec=codec, level=int(level) if level else usual)
