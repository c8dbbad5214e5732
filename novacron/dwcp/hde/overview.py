"""Lists this host's codecs and dictionaries for ``novacron hde show``, without the node."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from novacron._native import hde
from novacron.config.schema import HdeSettings
from novacron.dwcp.hde.dictionary import ZstdDictionary
from novacron.dwcp.hde.messages import MessageCodec
from novacron.errors import NativeError


def overview(settings: HdeSettings) -> dict[str, Any]:
    """Return this host's codecs, message dictionaries and HDE settings. Blocks."""
    codec = MessageCodec(settings.dictionary)
    codec.load()
    return {
        "codecs": codecs(),
        "messages": {
            "library": codec.library,
            "dictionaries": [_describe_dictionary(one) for one in codec.dictionaries],
            "faults": [" ".join(str(fault).split()) for fault in codec.faults],
        },
        "settings": {f"dwcp.hde.{name}": value for name, value in settings},
    }


def codecs() -> list[dict[str, str]]:
    """Return the engine's chunk codecs with their library versions."""
    try:
        return [
            {"codec": name, "version": hde.version(name), "why": hde.unavailable_reason(name)}
            for name in hde.CODECS
        ]
    except NativeError as exc:
        return [{"codec": name, "version": "", "why": str(exc)} for name in hde.CODECS[1:]]


def _describe_dictionary(one: ZstdDictionary) -> dict[str, Any]:
    return {
        "id": one.id,
        "origin": "retrained" if one.is_operator_trained else "shipped",
        "bytes": len(one.content),
        "sha256": one.digest.hex(),
        "file": str(Path(one.path)),
    }
