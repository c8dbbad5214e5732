"""Backing chains: which file is an overlay of which. All of it blocks.

An overlay names a file of its own directory by the bare file name, and an image as ``../../images/FILE``, so a
pool can be mounted anywhere. Earlier releases wrote ``../../machines/ID/FILE``. QEMU appends each such name to
the path of the file above, which exceeds PATH_MAX after about 75 overlays.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
from pathlib import Path

from novacron.record import Record
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.storage.directory import qcow2
from novacron.vm.storage.pools import Pool

SAFE_PATH_BYTES = 2048
"""Half of PATH_MAX: another node may mount the pool at a longer path."""


class Link(Record):
    name: str
    header: qcow2.Header


def reference(overlay: str, backing: str) -> str:
    """What the file *overlay* calls *backing*. Both are relative to the pool."""
    directory, file = posixpath.split(backing)
    return file if directory == posixpath.dirname(overlay) else f"../../{backing}"


def resolve(overlay: str, reference: str) -> str:
    """The reverse of :func:`reference`."""
    return reference and posixpath.normpath(posixpath.join(posixpath.dirname(overlay), reference))


def read_chain(pool: Pool, name: str) -> list[Link]:
    """The volume and its backing files, topmost first, without the image at the bottom.

    Raises:
      VmNotFoundError: a file is missing.
      VmInvalidError: the chain leaves the volume's directory. QEMU can write its own disk's header, so whoever
        takes it over could otherwise make the node copy other files of the host.
    """
    links: dict[str, Link] = {}
    root, top = Path(os.path.realpath(pool.path)), name
    while name:
        is_image = posixpath.dirname(name) == "images" and name != top
        if name in links or not (is_image or posixpath.dirname(name) == posixpath.dirname(top)):
            raise _foreign(pool, top, name)
        if not Path(os.path.realpath(pool.place(name))).is_relative_to(root):
            raise _foreign(pool, top, os.path.realpath(pool.place(name)))
        if not pool.place(name).exists():
            raise missing(pool, name)
        if is_image:
            break
        header = qcow2.read_header(pool.place(name))
        if header.has_data_file:
            raise _foreign(pool, top, "an external data file")
        links[name] = Link(name, header)
        name = resolve(name, header.backing)
        if posixpath.dirname(name) != "images" and header.backing_format not in ("", "qcow2"):
            raise _foreign(pool, top, name)
    return list(links.values())


def read_tree(pool: Pool, directory: str) -> dict[str, str]:
    """The qcow2 files in *directory*, each with the one of them that backs it, or an empty name."""
    tree = {}
    for path in sorted(pool.place(directory).glob("*.qcow2")):
        name = f"{directory}/{path.name}"
        with contextlib.suppress(FileNotFoundError):
            backing = resolve(name, qcow2.read_header(path).backing)
            tree[name] = backing if posixpath.dirname(backing) == directory else ""
    return tree


def to_shorten(pool: Pool, links: list[Link]) -> list[Link]:
    """The links whose backing names must be repaired; none while QEMU's paths stay short enough."""
    long = [link for link in links if link.header.backing.startswith(long_prefix(link.name))]
    path_bytes = len(str(pool.path)) + sum(len(long_prefix(link.name)) for link in long)
    return long if path_bytes > SAFE_PATH_BYTES else []


def long_prefix(name: str) -> str:
    return f"../../{posixpath.dirname(name)}/"


def missing(pool: Pool, name: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"the volume {name} is missing from the pool {pool.name}",
        remedy="`novacron pool check` lists what is missing",
    )


def _foreign(pool: Pool, name: str, other: str) -> VmInvalidError:
    return VmInvalidError(
        f"cannot use the volume {name}",
        why=f"its backing chain leads to {other}, which is not in the pool {pool.name} as an "
        "image or an overlay of this VM",
        remedy="find out who changed the file before you use it again",
    )
