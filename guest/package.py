"""``python -m guest.package VERSION DIRECTORY`` builds the Debian package of the small guest.

Its contents are Debian's binaries, partly under the GPL, so it names their sources and carries
their licences. It is built from a download of its own, because ``.guest`` may hold an old kernel.
"""

from __future__ import annotations

import email
import gzip
import hashlib
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from email.message import Message
from email.utils import formatdate
from pathlib import Path

from guest.build import CHECKOUT, GuestError, build, run, shared_libraries

NAME = "novacron-test-guest"
FILES = "usr/share/novacron/test-guest"
DOCUMENTS = f"usr/share/doc/{NAME}"

CONTROL = """\
Package: {name}
Version: {version}
Architecture: all
Maintainer: {maintainer}
Installed-Size: {size_kib}
Enhances: novacron
Built-Using: {sources}
Section: admin
Priority: optional
Description: {description}
 .
 The host never boots this kernel.
"""

COPYRIGHT = """\
Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Upstream-Name: NovaCron
Comment: The kernel and the initrd contain binaries of Debian. The directory licenses/ beside this
 file has the copyright file of each package that they were taken from. Their complete sources are
 these source packages of Debian, which "apt-get source NAME=VERSION" fetches, and which Debian's
 snapshot archive keeps. Whoever passes this package on must offer those sources too.
 .
{sources}

Files: *
Copyright: The NovaCron authors
License: Apache-2.0

Files: {files}/kernel
Copyright: Linus Torvalds and many others; see licenses/
License: GPL-2

Files: {files}/initrd
Copyright: The NovaCron authors, and the authors of Linux, BusyBox and the other programs and libraries; see licenses/
License: Apache-2.0 and GPL-2 and LGPL-2.1+ and other
Comment: An archive of separate programs. NovaCron's scripts and programs are under Apache-2.0.
 {licences}

License: Apache-2.0
 On Debian systems, see /usr/share/common-licenses/Apache-2.0.

License: GPL-2
 On Debian systems, see /usr/share/common-licenses/GPL-2.

License: LGPL-2.1+
 On Debian systems, see /usr/share/common-licenses/LGPL-2.1.

License: other
 The remaining libraries, and parts of the programs above, have other free licences.
 The files in licenses/ state each of them.
"""


Ingredient = tuple[Message, Path]
"""The control fields and the copyright file of a package that is in a guest."""


@dataclass(frozen=True)
class GuestPackage:
    name: str
    files: str
    """The directory of the kernel and the initrd."""
    description: str
    licences: str
    """Which licences the initrd's main programs have."""
    build: Callable[[Callable[[str], None], Path], tuple[Path, Path]]
    ingredients: Callable[[Path], Iterable[Ingredient]]


def sources_of(control: Message) -> set[str]:
    """Return the source of a binary package and those built into it, each as ``NAME (= VERSION)``."""
    name, _, version = control.get("Source", control["Package"]).partition(" ")
    built_in = ",".join(control.get(field, "") for field in ("Built-Using", "Static-Built-Using"))
    own = f"{name} (= {version.strip('()') or control['Version']})"
    return {own, *filter(None, (" ".join(source.split()) for source in built_in.split(",")))}


def owner_of(file: Path) -> str:
    """Return the installed package that *file* belongs to."""
    # dpkg knows a file by the path in its package, which on Debian 12 may lack /usr.
    path = str(file.resolve())
    command = ["dpkg-query", "--search", path, path.removeprefix("/usr")]
    listed = subprocess.run(command, capture_output=True, text=True).stdout
    if found := re.search(r"^(\S+): /", listed, re.MULTILINE):
        return found[1]
    raise GuestError(
        f"{path} goes into the guest but belongs to no Debian package, so its source cannot be "
        "named. Build with Debian's own compiler and libraries."
    )


def installed_ingredients(libraries: Iterable[Path] = ()) -> Iterator[Ingredient]:
    """Yield the packages of this machine's *libraries*, and of what static programs link."""
    compiler = os.environ.get("CC", "cc")
    static = (run(compiler, f"-print-file-name={name}") for name in ("libc.a", "libgcc.a"))
    files = [*libraries, *(Path(one.strip()) for one in static)]
    for package in {owner_of(file) for file in files}:
        control = email.message_from_string(run("dpkg-query", "--status", package))
        yield control, Path("/usr/share/doc", control["Package"], "copyright")


def _ingredients(downloads: Path) -> Iterator[Ingredient]:
    for path in downloads.glob("*.control"):
        control = email.message_from_string(path.read_text())
        yield control, downloads / "share/doc" / control["Package"] / "copyright"
    yield from installed_ingredients(shared_libraries(downloads / "sbin/qemu-ga"))


TEST_GUEST = GuestPackage(
    name=NAME,
    files=FILES,
    description="""small Linux guest that tests a NovaCron cluster
 "novacron cluster test" boots this kernel and initrd in VMs, to test the hosts,
 pools and networks of a cluster without access to the internet.""",
    licences="""The kernel modules, which lack their signatures and debugging data, BusyBox and the QEMU guest
 agent are under GPL-2. The GNU C library, GLib, libnuma and libudev are under LGPL-2.1+.""",
    build=build,
    ingredients=_ingredients,
)


def build_package(package: GuestPackage, version: str, directory: Path, work: Path) -> None:
    kernel, initrd = package.build(lambda text: print(text, flush=True), work)
    contents = {f"{package.files}/{file.name}": file.read_bytes() for file in (kernel, initrd)}
    documents = f"usr/share/doc/{package.name}"
    sources: set[str] = set()
    for control, licence in package.ingredients(work / "packages"):
        if not licence.exists():
            raise GuestError(f"{licence} is missing. Reinstall the package {control['Package']}.")
        contents[f"{documents}/licenses/{control['Package']}"] = licence.read_bytes()
        sources |= sources_of(control)
    listed = "\n".join(f"  {source}" for source in sorted(sources))
    contents[f"{documents}/copyright"] = COPYRIGHT.format(
        files=package.files, licences=package.licences, sources=listed
    ).encode()

    main_control = (CHECKOUT / "configs/debian/control").read_text()
    maintainer = email.message_from_string(main_control)["Maintainer"]
    date = formatdate(float(os.environ.get("SOURCE_DATE_EPOCH", time.time())))
    changelog = (
        f"{package.name} ({version}) unstable; urgency=medium\n\n  * Build of the guest.\n\n"
        f" -- {maintainer}  {date}\n"
    )
    contents[f"{documents}/changelog.gz"] = gzip.compress(changelog.encode(), mtime=0)
    fields = CONTROL.format(
        name=package.name,
        description=package.description,
        version=version,
        maintainer=maintainer,
        size_kib=sum(len(data) // 1024 + 1 for data in contents.values()),
        sources=", ".join(sorted(sources)),
    )
    sums = "".join(
        f"{hashlib.md5(data, usedforsecurity=False).hexdigest()}  {name}\n"
        for name, data in sorted(contents.items())
    )
    contents |= {"DEBIAN/control": fields.encode(), "DEBIAN/md5sums": sums.encode()}
    tree = work / "tree"
    for name, data in contents.items():
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_bytes(data)
    run("dpkg-deb", "--root-owner-group", "-Zzstd", "-z6", "--build", str(tree), str(directory))


def main(package: GuestPackage, version: str, directory: str) -> int:
    try:
        with tempfile.TemporaryDirectory(prefix=f"{package.name}-") as work:
            build_package(package, version, Path(directory), Path(work))
    except GuestError as exc:
        print(f"{package.name}: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(TEST_GUEST, *sys.argv[1:]))
