"""Finds the volume and the entry that a typed path means."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from novacron.cli.backups.files.disks import SavedDisks
from novacron.cli.backups.files.names import from_api, is_plain_name, shown
from novacron.cli.client_errors import NodeRefusedError, ResourceMissingError
from novacron.cli.stored import ArgumentError

if TYPE_CHECKING:
    from novacron import responses

_WINDOWS_FILE_SYSTEMS = ("ntfs", "fat", "exfat")
_DRIVE = re.compile(r"[a-zA-Z]:(?=[\\/]|$)")


class Place(NamedTuple):
    """An entry that exists, by its *names* below the root of its volume."""

    volume: responses.SavedVolume
    names: tuple[str, ...]
    is_folder: bool

    def __str__(self) -> str:
        return shown(f"{self.volume['name']}:/{'/'.join(self.names)}")


class _Miss(NamedTuple):
    """Why a volume lacks a path, and how many of the path's names it has."""

    depth: int
    why: str
    remedy: str


def is_of_windows(volume: responses.SavedVolume) -> bool:
    """Return whether the volume ignores letter case, and has no modes of its own."""
    return volume["file_system"].lower() in _WINDOWS_FILE_SYSTEMS


def find_place(disks: SavedDisks, typed: str) -> Place:
    """Resolve ``[VOLUME:]PATH``. Without a volume, exactly one must have the path."""
    volumes = disks.listing["volumes"]
    named, path = _split_volume(volumes, typed)
    readable = [one for one in named if one["problem"] is None]
    unread = "; ".join(shown(f"{one['name']}: {one['problem']}") for one in named if one["problem"])
    if not readable:
        raise ArgumentError(
            f"cannot read {shown(typed)}",
            why=unread or "the disks have no such volume",
            remedy="choose a volume that the command lists without a path, or restore the VM",
        )
    results = [_search(disks, volume, path) for volume in readable]
    places = [one for one in results if isinstance(one, Place)]
    if len(places) == 1:
        return places[0]
    if places:
        raise ArgumentError(
            f"several volumes have {shown(typed)}",
            remedy=f"choose one of: {', '.join(map(str, places))}",
        )
    miss = max((one for one in results if isinstance(one, _Miss)), key=lambda one: one.depth)
    why = miss.why
    if not miss.depth and len(readable) > 1:
        why = f"none of {shown(', '.join(one['name'] for one in readable))} has it"
    if not miss.depth and unread:
        why += f"; not searched: {unread}"
    raise ResourceMissingError(f"cannot find {shown(typed)}", why=why, remedy=miss.remedy)


def _split_volume(
    volumes: Sequence[responses.SavedVolume], typed: str
) -> tuple[Sequence[responses.SavedVolume], str]:
    """Return the volumes that *typed* can mean, and the path in them."""
    # The name of a logical volume has a colon itself.
    head = re.split(r"[/\\]", typed, maxsplit=1)[0]
    prefix = head.removesuffix(":")
    path = typed[len(head) :]
    named = [one for one in volumes if one["name"] == prefix]
    # root/.ssh is a folder, although the first disk has that name too.
    if named and (":" in head or not path):
        return named, path
    if _DRIVE.match(typed):
        # Only Windows's registry knows which volume has which letter.
        return [one for one in volumes if is_of_windows(one) or one["problem"]], path
    for one in volumes:
        if head.startswith(f"{one['name']}:"):
            return [one], typed[len(one["name"]) + 1 :]
    if not head.endswith(":"):
        return volumes, typed
    if named := [one for one in volumes if prefix.lower() in _aliases(one)]:
        return named, path
    raise ArgumentError(
        f"there is no volume {shown(prefix)}",
        remedy=f"choose one of: {shown(', '.join(one['name'] for one in volumes))}",
    )


def _aliases(volume: responses.SavedVolume) -> set[str]:
    return {volume["name"].lower(), volume["label"].lower()} - {""}


def _split_path(path: str, separators: str) -> tuple[str, ...]:
    names: list[str] = []
    for name in re.split(separators, path):
        if name == "..":
            del names[-1:]
        elif name not in ("", "."):
            names.append(name)
    return tuple(names)


def _search(disks: SavedDisks, volume: responses.SavedVolume, path: str) -> Place | _Miss:
    # A backslash may be part of a name, as in systemd's units and in what a listing shows.
    found = None
    if "/" in path or not is_of_windows(volume):
        found = _walk(disks, volume, _split_path(path, "/"))
    if found is None or (isinstance(found, _Miss) and "\\" in path):
        second = _walk(disks, volume, _split_path(path, r"[/\\]"))
        if found is None or isinstance(second, Place) or second.depth > found.depth:
            return second
    return found


def _is_folder(disks: SavedDisks, volume: str, names: Sequence[str]) -> bool | None:
    """Return None for a path that is missing, and False for one that is or passes no folder."""
    try:
        disks.page(volume, names, 1)
    except ResourceMissingError:
        if not names:
            raise  # The backup itself is gone.
        return None
    except NodeRefusedError as error:
        if error.node_code != "vm.invalid" or not names:
            raise
        return False
    return True


def _walk(disks: SavedDisks, volume: responses.SavedVolume, typed: Sequence[str]) -> Place | _Miss:
    is_folder = _is_folder(disks, volume["name"], typed)
    if is_folder or (is_folder is False and _is_folder(disks, volume["name"], typed[:-1])):
        return Place(volume, tuple(typed), is_folder)
    place = Place(volume, (), True)
    for depth, name in enumerate(typed):
        if _is_folder(disks, volume["name"], (*place.names, name)):
            place = Place(volume, (*place.names, name), True)
            continue
        entry, similar = _find_entry(disks, place, name)
        if entry is None:
            remedy = "list that folder, or try an earlier backup with --at"
            if similar:
                remedy = f"letter case counts: did you mean {shown(similar)}?"
            elif not depth:
                remedy = "start the path at the root of its volume, not where the guest mounts that"
            return _Miss(depth + bool(similar), f"{place} has no {shown(name)}", remedy)
        place = Place(volume, (*place.names, from_api(entry["name"])), entry["kind"] == "folder")
        if not place.is_folder and depth < len(typed) - 1:
            if (target := entry["link_target"]) is None:
                why = f"{place}: {shown(entry['problem'] or 'it is not a folder')}"
                return _Miss(depth + 1, why, "list the folder that it is in")
            why = f"{place} is a link to {shown(from_api(target))}"
            return _Miss(depth + 1, why, "give the path that it points to; links are not followed")
    return place


def _folded(name: str) -> str:
    return unicodedata.normalize("NFC", name).casefold()


def _find_entry(
    disks: SavedDisks, folder: Place, typed: str
) -> tuple[responses.SavedFile | None, str]:
    """Return the entry that *typed* means, or else the name of one in another letter case."""
    spelled = None
    similar: list[responses.SavedFile] = []
    for entry in disks.entries(folder.volume["name"], folder.names):
        name = from_api(entry["name"])
        if not is_plain_name(name):
            continue
        if name == typed:
            return entry, ""
        if typed in (shown(name), entry["name"]):  # Copied from a listing, or from its JSON.
            spelled = entry
        elif _folded(name) == _folded(typed) and len(similar) < 2:
            similar.append(entry)
    if spelled or not similar:
        return spelled, ""
    if len(similar) == 1 and is_of_windows(folder.volume):
        return similar[0], ""
    return None, from_api(similar[0]["name"])


def describe_entry(disks: SavedDisks, place: Place) -> responses.SavedFile:
    """Return what the folder of *place* says about it."""
    folder = Place(place.volume, place.names[:-1], True)
    entry, _ = _find_entry(disks, folder, place.names[-1])
    if entry is None:
        raise ResourceMissingError(
            f"cannot find {place}", why=f"{folder} does not list it", remedy="list that folder"
        )
    return entry
