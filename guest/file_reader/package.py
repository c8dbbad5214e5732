"""``python -m guest.file_reader.package VERSION DIRECTORY`` builds the file reader's Debian package."""

from __future__ import annotations

import email
import sys
from collections.abc import Iterator
from pathlib import Path

from guest.archive import Archive
from guest.file_reader.build import PROGRAMS, build
from guest.file_reader.debian_files import DebianFiles
from guest.package import GuestPackage, Ingredient, installed_ingredients, main


def _ingredients(downloads: Path) -> Iterator[Ingredient]:
    files = DebianFiles(downloads)
    files.add_programs(Archive(), PROGRAMS)  # apt also fetches libraries that these do not load
    for package in sorted(files.used):
        control = email.message_from_string((package / "control").read_text())
        yield control, files.copyright_of(package)
    yield from installed_ingredients()


FILE_READER = GuestPackage(
    name="novacron-file-reader",
    files="usr/share/novacron/file-reader",
    description="""small Linux guest that reads single files from NovaCron's backups
 NovaCron boots this kernel and initrd in a hidden VM without a network, to
 browse a backup or a snapshot. So no host mounts a guest's file system.""",
    licences="""The kernel modules, which lack their signatures and debugging data, BusyBox, LVM and NTFS-3G
 are under GPL-2, in part or later. The GNU C library and libudev are under LGPL-2.1+.""",
    build=build,
    ingredients=_ingredients,
)

if __name__ == "__main__":
    sys.exit(main(FILE_READER, *sys.argv[1:]))
