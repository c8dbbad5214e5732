"""Parses memory and disk sizes on the command line."""

from __future__ import annotations

import argparse
import re

from novacron.parsing.text import parse_size as text_as_size
from novacron.units import GIB, MIB

_MAX_BYTES = 2**62
_MIN_MEMORY_BYTES = 32 * MIB

HELP = "G and M are GiB and MiB, as in QEMU; a bare number is MiB"


def parse_size(text: str) -> int:
    """Parse a size such as ``2G``, ``2GiB``, ``512M`` or ``1024B``; a bare number is MiB."""
    typed = text.strip()
    value = _size_text_to_bytes(typed)
    if value is None:
        point = typed.replace(",", ".")
        hint = (
            f"{point}"
            if "," in typed and _size_text_to_bytes(point) is not None
            else "20G, 512M or 1.5G"
        )
        raise argparse.ArgumentTypeError(f"invalid size {text!r}: use {hint} ({HELP})")
    if not 0 < value < _MAX_BYTES:
        raise argparse.ArgumentTypeError(
            f"size {text!r} is {'zero' if value == 0 else 'too large'}: use 20G, 512M or 1.5G ({HELP})"
        )
    return value


def _size_text_to_bytes(text: str) -> int | None:
    return text_as_size(text if text[-1:].isalpha() else f"{text}M")


def parse_memory(text: str) -> int:
    """Parse a VM's memory size, which must be at least 32 MiB."""
    value = parse_size(text)
    if value < _MIN_MEMORY_BYTES:
        raise argparse.ArgumentTypeError(
            _size_too_small_message(text, value, "a VM needs at least 32M")
        )
    return value


def parse_disk_size(text: str) -> int:
    """Parse a disk size; reject a bare number below 1024, which probably meant GiB."""
    value = parse_size(text)
    if text.strip().isdecimal() and value < GIB:
        raise argparse.ArgumentTypeError(
            _size_too_small_message(text, value, f"use {text.strip()}M for MiB")
        )
    return value


def _size_too_small_message(text: str, value: int, why: str) -> str:
    shown = f"{value // MIB} MiB" if value >= MIB else f"{value} bytes"
    number = re.sub(r"[^0-9.]", "", text)
    return f"{text!r} is {shown}: use {number}G for GiB; {why}"
