"""What a source's VM keeps beyond its descriptor, and so what is left of its losses. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from novacron.vm.foreign.descriptor import LOST_STATE
from novacron.vm.foreign.model import ForeignNic
from novacron.vm.settings import SETTINGS, TAG_PATTERN
from novacron.vm.sources.model import SourceVm, printable

MAX_TAGS: Final[int] = SETTINGS["tags"].setting.limits["max_length"]
_LINE_CHARACTERS: Final = 300
_SETTINGS: Final = re.compile(r"settings? (.+)")
_OF_DEVICE: Final = re.compile(r"(.+) of (.+)")


def kept_tags(vm: SourceVm) -> tuple[str, ...]:
    tags = (tag.lower() for tag in vm.tags)
    return tuple(dict.fromkeys(tag for tag in tags if re.fullmatch(TAG_PATTERN, tag)))[:MAX_TAGS]


def real_losses(
    vm: SourceVm, omitted: Iterable[str], kept: Collection[str], mapped: Sequence[ForeignNic]
) -> list[str]:
    """Return the losses of *vm*, of which *omitted* are those of an import of its descriptor."""
    kept_lines = {LOST_STATE[key] for key in kept}
    vlans = {nic.label: nic.vlan for nic in mapped if nic.vlan}
    lines = [_without_kept(line, vlans) for line in omitted if line not in kept_lines]
    lines += vm.losses
    lines += [f"tag {tag}" for tag in vm.tags if tag.lower() not in kept_tags(vm)]
    return [*dict.fromkeys(printable(line, _LINE_CHARACTERS) for line in lines if line)]


def _without_kept(line: str, vlans: dict[str, int]) -> str:
    """Drop the autostart, the tags and a mapped VLAN from a line that lists unread settings."""
    if found := _SETTINGS.fullmatch(line):
        names = _other_names(found[1], lambda name: name in ("onboot", "tags"))
        return names and f"setting{'s' * (', ' in names)} {names}"
    if (found := _OF_DEVICE.fullmatch(line)) and (vlan := vlans.get(found[2])):
        is_tag = re.compile(rf"vlan|(vlan\W+)?tag(\W+id)?={vlan}").fullmatch
        names = _other_names(found[1], is_tag)
        return names and f"{names} of {found[2]}"
    return line


def _other_names(names: str, is_kept: Callable[[str], object]) -> str:
    return ", ".join(name for name in names.split(", ") if not is_kept(name))
