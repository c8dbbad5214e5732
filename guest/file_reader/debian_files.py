"""Takes a kernel, its modules, programs and their libraries from Debian's packages.

Nothing comes from the build machine, so each file in an initrd has a package that can be named.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from guest.archive import Archive
from guest.build import (
    GuestError,
    download_packages,
    module_dependencies,
    module_files,
    read_module,
    render_modules_dep,
    run,
    strip_module,
)

_LIBRARY_PACKAGE = re.compile(r"lib\S+|zlib1g|gcc-\d+-base")
_UNPACKED = re.compile(
    r"(s?bin|lib/x86_64-linux-gnu)/[^/]+|boot/vmlinuz-.*|share/doc/[^/]+(/copyright)?"
    r"|lib/modules/[^/]+/(modules\.builtin|kernel/(fs|lib|crypto|drivers/(md|virtio|block|char|dax))/.*)"
)
_ON_DEMAND_ALIAS = re.compile(rb"(?<=\0)alias=((?:fs-|crypto-|dm-|md-|raid)[^\0]*)")
"""The names by which the kernel asks modprobe for file systems, checksums and LVM's targets."""


def fetch(folder: Path, packages: Sequence[str], report: Callable[[str], None]) -> None:
    """Unpack the kernel, *packages* and their libraries, each into its own directory in *folder*."""
    listing = folder / "fetched"
    if listing.exists() and listing.read_text().split() == [*packages]:
        return
    shutil.rmtree(folder, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix="fetch-", dir=folder.parent) as name:
        download_packages(Path(name), lambda options: _with_libraries(packages, options), report)
        for package in Path(name).glob("*.deb"):
            _unpack(package, folder / package.name.partition("_")[0])
    listing.write_text(" ".join(packages))


def _with_libraries(packages: Sequence[str], apt_options: list[str]) -> list[str]:
    found, pending = {*packages}, [*packages]
    while pending:
        shown = run(
            "env", "LC_ALL=C", "apt-cache", *apt_options, "depends", "--important", *pending
        )
        needed = re.findall(r"Depends: (\S+)", shown)
        pending = sorted({*filter(_LIBRARY_PACKAGE.fullmatch, needed)} - found)
        found.update(pending)
    return sorted(found)


def _unpack(package: Path, folder: Path) -> None:
    command = ["dpkg-deb", "--fsys-tarfile", str(package)]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE) as process,
        tarfile.open(fileobj=process.stdout, mode="r|") as files,
    ):
        for member in files:
            # Debian 13 has below /usr what Debian 12 has in /bin and /lib.
            name = member.name.removeprefix("./").removeprefix("usr/")
            if not _UNPACKED.fullmatch(name) or not (member.isfile() or member.issym()):
                continue
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            if member.issym():
                path.symlink_to(Path(member.linkname).name)
            elif data := files.extractfile(member):
                path.write_bytes(data.read())
    if process.returncode:
        raise GuestError(f"Cannot unpack {package.name}.")
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "control").write_text(run("dpkg-deb", "--field", str(package)))


class DebianFiles:
    """The packages that :func:`fetch` has unpacked."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._kernel_package = next(folder.glob("linux-image-*"))
        self.kernel = next(self._kernel_package.glob("boot/vmlinuz-*"))
        self.used = {self._kernel_package}
        """The directories of the packages that a file was taken from."""

    def add_programs(self, archive: Archive, names: Iterable[str]) -> None:
        """Add programs as ``bin/NAME``, and their libraries below ``lib``."""
        for link, target in (("sbin", "bin"), ("lib64", "lib"), ("usr", ".")):
            if link not in archive:
                archive.add_symlink(link, target)
        for name in names:
            self._add_binary(archive, f"bin/{name}", f"*/*bin/{name}")

    def _add_binary(self, archive: Archive, place: str, pattern: str) -> None:
        if place in archive:
            return
        path = next((path for path in sorted(self._folder.glob(pattern)) if path.is_file()), None)
        if path is None:
            raise GuestError(f"None of the packages in {self._folder} has {Path(place).name}.")
        self.used.add(self._folder / path.relative_to(self._folder).parts[0])
        archive.add_file(place, path.read_bytes(), executable=True)
        for library in re.findall(r"NEEDED +(\S+)", run("objdump", "-p", str(path))):
            self._add_binary(archive, f"lib/{library}", f"*/lib/x86_64-linux-gnu/{library}")

    def add_modules(self, archive: Archive, names: Sequence[str], optional: Sequence[str]) -> None:
        """Add kernel modules with their dependencies, for BusyBox's modprobe."""
        files = module_files(self._kernel_package)
        wanted = [*names, *(name for name in optional if name in files)]
        needs = module_dependencies(self._kernel_package, wanted)
        folder = f"lib/modules/{self.kernel.name.removeprefix('vmlinuz-')}"
        aliases = []
        for name in sorted(needs):
            module = strip_module(read_module(files[name]))
            archive.add_file(f"{folder}/{name}.ko", module)
            aliases += [f"alias {a.decode()} {name}\n" for a in _ON_DEMAND_ALIAS.findall(module)]
        archive.add_file(f"{folder}/modules.dep", render_modules_dep(needs).encode())
        archive.add_file(f"{folder}/modules.alias", "".join(aliases).encode())
        built_in = next(self._kernel_package.glob("lib/modules/*/modules.builtin"))
        archive.add_file(f"{folder}/modules.builtin", built_in.read_bytes())

    def copyright_of(self, package: Path) -> Path:
        documents = package / "share/doc" / package.name
        if documents.is_symlink():  # to those of another package from the same source
            return self.copyright_of(self._folder / documents.readlink())
        return documents / "copyright"
