"""Finds and opens the local files that belong to a descriptor."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO
from urllib.parse import quote

from novacron.cli.output.tables import cell
from novacron.cli.storage.upload import open_file
from novacron.cli.stored import ArgumentError
from novacron.system import rights
from novacron.vm.foreign import package
from novacron.vm.foreign.model import import_error
from novacron.vm.storage.images import vmdk

if TYPE_CHECKING:
    from novacron import responses


def open_files(
    descriptor: Path,
    disks: Sequence[responses.ImportedDisk],
    given: Mapping[str, str],
    opened: ExitStack,
) -> dict[str, BinaryIO]:
    """Return the files to send, by name: those beside the descriptor, and those of ``--disk``.

    They stay locked against QEMU until *opened* closes them.
    """
    labels = [disk["source"] for disk in disks if len(disk["files"]) == 1]
    for unknown in given.keys() - labels:
        raise ArgumentError(
            f"the VM has no disk {unknown}", remedy=f"use one of: {cell(', '.join(labels))}"
        )
    with rights.as_reader(descriptor):
        located = [*_locate_manifest(descriptor)]
        located += [one for disk in disks for one in _locate_disk(descriptor, disk, given)]
    files: dict[str, BinaryIO] = {}
    for number, (name, path, is_vmdk) in enumerate(located):
        file = opened.enter_context(open_file(str(path), "import")[0])
        extents = _locate_extents(path) if is_vmdk else {}
        if any(posixpath.join(posixpath.dirname(name), one) in files for one in extents):
            name = f"{number}/{name}"  # Disks from two folders often have the same extent names.
        files[name] = file
        for extent, found in extents.items():
            file = opened.enter_context(open_file(str(found), "import")[0])
            files[posixpath.join(posixpath.dirname(name), extent)] = file
    return files


def locate_variables(descriptor: Path, name: str, given: str | None) -> Path | None:
    """Return the file with the UEFI variables, which a VM can do without."""
    if given is not None:
        return Path(given).expanduser()
    with rights.as_reader(descriptor):
        return _find_inside(descriptor.parent, *(name + one for one in package.VOLUME_SUFFIXES))


def _locate_manifest(descriptor: Path) -> Iterator[tuple[str, Path, bool]]:
    for suffix in (".mf", ".cert") if descriptor.suffix.lower() == ".ovf" else ():
        if path := _find_inside(descriptor.parent, descriptor.stem + suffix):
            yield path.name, path, False


def _locate_disk(
    descriptor: Path, disk: responses.ImportedDisk, given: Mapping[str, str]
) -> Iterator[tuple[str, Path, bool]]:
    """Yield the name for the node and the path of each file, and whether it is read as a VMDK."""
    declared = disk.get("format")  # Earlier releases only guess it.
    for name in disk["files"]:
        if disk["source"] in given:
            path: Path | None = Path(given[disk["source"]]).expanduser()
        else:
            spellings = (name, quote(name), posixpath.basename(name))
            names = [one + suffix for one in spellings for suffix in package.VOLUME_SUFFIXES]
            path = _find_inside(descriptor.parent, *names)
        if path is None:
            raise import_error(
                f"{cell(name)} is not beside {descriptor.name}",
                f"copy it there, or add --disk {cell(disk['source'])}=FILE",
            )
        suffix = path.suffix.lower()
        # A new suffix tells the node that this copy was converted or compressed.
        is_converted = suffix in package.FORMATS_BY_SUFFIX and not name.lower().endswith(suffix)
        if declared and is_converted:
            yield name + suffix, path, suffix == ".vmdk"
        else:
            yield name, path, (declared or package.FORMATS_BY_SUFFIX.get(suffix)) == "vmdk"


def _locate_extents(disk: Path) -> dict[str, Path]:
    """Return the files that hold the data of a flat or split VMDK, by their names in it."""
    found = {}
    with rights.as_reader(disk):
        for extent in vmdk.read_extents(disk, disk.name):
            if (path := _find_inside(disk.parent, extent.file)) is None:
                raise import_error(
                    f"{cell(extent.file)}, which holds data of {cell(disk.name)}, is not beside it",
                    "copy all of the VM's .vmdk files",
                )
            found[extent.file] = path
    return found


def _find_inside(directory: Path, *names: str) -> Path | None:
    """Return the first file that exists. An unpacked download may hold links and device nodes."""
    for name in names:
        path = directory / name
        is_outside = name.startswith("/") or ".." in name.split("/")
        if not (is_outside or os.path.exists(path)):
            continue
        folder = (directory.resolve() / name).parent
        if is_outside or path.resolve().parent != folder or not path.is_file():
            raise import_error(
                f"{cell(name)} is not a regular file, or refers to one outside the import",
                "put the file beside the descriptor, or name it with --disk DISK=FILE",
            )
        return path
    return None
