"""What a source's VM keeps beyond its descriptor, and so what is left of its losses. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from novacron.vm.foreign.descriptor import LOST_STATE
from novacron.vm.foreign.model import ForeignNic
from novacron.vm.foreign.segments import lost_vlan
from novacron.vm.settings import SETTINGS, TAG_PATTERN
from novacron.vm.sources.model import SourceVm, printable

MAX_TAGS: Final[int] = SETTINGS["tags"].setting.limits["max_length"]
_LINE_CHARACTERS: Final = 300
_SETTINGS: Final = re.compile(r"settings? (.+)")


def kept_tags(vm: SourceVm) -> tuple[str, ...]:
    tags = (tag.lower() for tag in vm.tags)
    return tuple(dict.fromkeys(tag for tag in tags if re.fullmatch(TAG_PATTERN, tag)))[:MAX_TAGS]


def real_losses(
    vm: SourceVm, omitted: Iterable[str], kept: Collection[str], mapped: Sequence[ForeignNic]
) -> list[str]:
    """Return the losses of *vm*, of which *omitted* are those of an import of its descriptor."""
    kept_lines = {*(LOST_STATE[key] for key in kept), *map(lost_vlan, mapped)}
    lines = [_without_kept(line) for line in omitted if line not in kept_lines]
    lines += vm.losses
    lines += [f"tag {tag}" for tag in vm.tags if tag.lower() not in kept_tags(vm)]
    return [*dict.fromkeys(printable(line, _LINE_CHARACTERS) for line in lines if line)]


def _without_kept(line: str) -> str:
    """Drop the autostart and the tags from a line that lists unread settings."""
    if found := _SETTINGS.fullmatch(line):
        names = ", ".join(name for name in found[1].split(", ") if name not in ("onboot", "tags"))
        return names and f"setting{'s' * (', ' in names)} {names}"
    return line
