"""Parses CPU model names and normalises them for QEMU's ``-cpu``. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection

from novacron.vm.errors import VmInvalidError

_OPTION = re.compile(r"[+-]?[a-z0-9][a-z0-9._-]*|[a-z0-9][a-z0-9._-]*=[a-z0-9._+-]+", re.I | re.A)


def read_model_names(cpu_help: str) -> tuple[str, ...]:
    """Parse the model names from ``-cpu help``. QEMU before 9.1 prefixes each with ``x86``."""
    models = cpu_help.partition("Recognized CPUID flags")[0]
    return tuple(re.findall(r"^(?:x86 +| +)(\S+)", models, re.M))


def normalize_model(text: str, known: Collection[str]) -> str:
    """Return a CPU model in the letter case of *known*. Raises VmInvalidError if invalid."""
    name, *options = text.split(",")
    spellings = {one.lower(): one for one in known}
    if name.lower() not in spellings:
        import difflib

        close = [spellings[one] for one in difflib.get_close_matches(name.lower(), spellings)]
        raise invalid_cpu_model_error(
            text,
            f"QEMU has no CPU model {name!r}" + (f"; similar: {', '.join(close)}" if close else ""),
        )
    parts = [spellings[name.lower()]]
    # QEMU takes a comma at the end.
    for option in filter(None, options):
        if not _OPTION.fullmatch(option):
            raise invalid_cpu_model_error(text, f"{option!r} is not +FLAG, -FLAG or PROPERTY=VALUE")
        key, equals, value = option.partition("=")
        value = value.lower() if value.lower() in ("on", "off") else value
        parts.append(key.lower() + equals + value)
    return ",".join(parts)


def flag_values(model: str) -> dict[str, str]:
    """Return what *model* sets, by QEMU's names; ``on`` or ``off`` for a CPU feature."""
    values = {}
    parts = filter(None, model.lower().replace("_", "-").split(",")[1:])
    # QEMU applies every +flag after the properties, and every -flag last.
    for part in sorted(parts, key=lambda part: "+-".find(part[0])):
        name, _, value = part.lstrip("+-").partition("=")
        value = value or ("off" if part[0] == "-" else "on")
        values[name] = {"yes": "on", "true": "on", "no": "off", "false": "off"}.get(value, value)
    return values


def invalid_cpu_model_error(text: str, why: str) -> VmInvalidError:
    return VmInvalidError(
        f"cannot use the CPU model {text}",
        why=why,
        remedy="choose auto, x86-64-v2, x86-64-v3, x86-64-v4, or a model and flags that "
        "`qemu-system-x86_64 -cpu help` lists, as in Haswell,+pcid",
    )
