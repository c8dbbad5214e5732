"""The options of ``vm create`` and ``vm edit`` that :mod:`novacron.vm.settings` declares."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Literal, get_args, get_origin

from novacron.cli import sizes
from novacron.cli.options import Option, option
from novacron.cli.vm.arguments import (
    parse_bits_per_second,
    parse_integer,
    parse_interval,
    parse_label,
    parse_ready,
    parse_tags,
)
from novacron.config.pci_addresses import NAME_PATTERN as PCI_NAME_PATTERN
from novacron.vm.settings import (
    MAX_CPU_MODEL_CHARACTERS,
    SETTINGS,
    UUID_PATTERN,
    Declaration,
    Group,
)


def setting_options(group: Group, *, editing: bool = False) -> Option:
    """Declare the options of the settings in *group*; each defaults to None."""

    def add(parser: argparse._ActionsContainer) -> None:
        for one in SETTINGS.values():
            shown = one.setting.option
            if shown is None or shown.group != group or (editing and not one.setting.editable):
                continue
            help = f"{shown.help}; {sizes.HELP}" if shown.metavar == "SIZE" else shown.help
            syntax, newer = f"{shown.flag} {shown.metavar or ''}", one.spec_version >= 4
            option(syntax, help, dest=one.name, newer=newer, **_argparse_options(one))(parser)

    return add


def given_settings(args: argparse.Namespace) -> dict[str, Any]:
    """Return the request fields for the setting options that were given."""
    found = {}
    for one in SETTINGS.values():
        if one.setting.option is not None and (value := getattr(args, one.name, None)) is not None:
            found[one.name] = dict(value) if get_origin(one.type) is dict else value
    if found.get("pci_devices") == ["none"]:
        found["pci_devices"] = []
    return found


def _argparse_options(one: Declaration) -> dict[str, Any]:
    """Derive the keyword arguments of ``add_argument`` from a setting's type."""
    if one.name == "boot_order":
        return {"type": _parse_boot_order, "action": "extend"}
    kind = get_origin(one.type) or one.type
    if kind is bool:
        return {"action": argparse.BooleanOptionalAction}
    if one.name == "tags":
        return {"type": _parse_tags_or_none, "action": "extend"}
    if kind is dict:
        return {"type": _parse_label_or_none, "action": "extend"}
    if kind is Literal:
        return {"choices": get_args(one.type), "type": str.lower}
    by_type: Mapping[Any, Callable[[str], Any]] = {
        int: partial(_parse_bounded_integer, one.setting.limits),
        float: float,
    }
    parse = PARSERS.get(one.name) or by_type.get(kind, str)
    return {"type": parse, "action": "append" if kind is tuple else "store"}


def _parse_bounded_integer(limits: Mapping[str, int], text: str) -> int:
    return parse_integer(limits.get("ge", 0), limits.get("le", limits.get("lt", 2**53) - 1), text)


def _parse_tags_or_none(text: str) -> list[str]:
    return [] if text.strip().lower() == "none" else parse_tags(text)


def _parse_label_or_none(text: str) -> list[tuple[str, str]]:
    return [] if text.strip().lower() == "none" else [parse_label(text)]


def _parse_boot_order(text: str) -> list[str]:
    return [] if text.strip().lower() == "none" else re.findall(r"[^\s,;]+", text)


def _parse_cpu_model(text: str) -> str:
    model = ",".join(part.strip() for part in text.split(","))
    if not re.fullmatch(SETTINGS["cpu_model"].setting.limits["pattern"], model):
        raise argparse.ArgumentTypeError(
            f"{text!r}: expected one CPU model and its flags, separated by commas, in at most "
            f"{MAX_CPU_MODEL_CHARACTERS} characters: x86-64-v3, or Haswell,+pcid"
        )
    return model


def _parse_pci_name(text: str) -> str:
    if not re.fullmatch(PCI_NAME_PATTERN, name := text.strip().lower()):
        raise argparse.ArgumentTypeError(
            f"{text!r}: expected one name, such as gpu; addresses belong in the node's vm.pci_devices"
        )
    return name


def _parse_uuid(text: str) -> str:
    if (uuid := text.strip().lower()) in ("none", ""):
        return ""
    if not re.fullmatch(UUID_PATTERN, uuid := uuid.removeprefix("{").removesuffix("}")):
        raise argparse.ArgumentTypeError(
            f"{text!r}: expected a UUID such as 7b1f0c5e-2a41-4d6b-9c33-0e5d8a6f1b20, or none"
        )
    return uuid


def _parse_maximum(parse: Callable[[str], int], text: str) -> int:
    return 0 if text.strip().lower() in ("none", "off", "0") else parse(text)


PARSERS: Mapping[str, Callable[[str], Any]] = {
    "cpu_model": _parse_cpu_model,
    "max_cpus": partial(
        _parse_maximum, partial(_parse_bounded_integer, SETTINGS["cpus"].setting.limits)
    ),
    "max_memory_bytes": partial(_parse_maximum, sizes.parse_memory),
    "memory_bytes": sizes.parse_memory,
    "network_bps": parse_bits_per_second,
    "pci_devices": _parse_pci_name,
    "ready": parse_ready,
    "replicate_seconds": parse_interval,
    "uuid": _parse_uuid,
}
"""Parsers for settings whose command line form differs from the API's, e.g. by a unit."""
