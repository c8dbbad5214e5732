"""The Debian package of the small guest."""

from __future__ import annotations

import email
import re
import subprocess
from pathlib import Path

import pytest

from guest.build import CHECKOUT, GuestError, build, run
from guest.package import DOCUMENTS, FILES, owner_of, sources_of
from novacron.vm import packaged_guests
from novacron.vm.file_reader import guest_files


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("", {"a (= 2+b1)"}),
        ("Source: b\n", {"b (= 2+b1)"}),
        ("Source: b (1:2)\n", {"b (= 1:2)"}),
        ("Built-Using: c (= 3),\n d (= 4)\n", {"a (= 2+b1)", "c (= 3)", "d (= 4)"}),
    ],
)
def test_a_package_stands_for_its_source_and_those_built_into_it(
    fields: str, expected: set[str]
) -> None:
    assert sources_of(email.message_from_string(f"Package: a\nVersion: 2+b1\n{fields}")) == expected


def test_a_library_from_outside_debian_is_refused(tmp_path: Path) -> None:
    with pytest.raises(GuestError, match="belongs to no Debian package"):
        owner_of(tmp_path / "libown.so")


def test_the_package_holds_the_guest_and_names_all_that_is_in_it(tmp_path: Path) -> None:
    run(str(CHECKOUT / "configs/debian/build-test-guest"), str(tmp_path))
    [package] = tmp_path.glob("novacron-test-guest_*_all.deb")
    tree = tmp_path / "tree"
    run("dpkg-deb", "--raw-extract", str(package), str(tree))
    run("md5sum", "--check", "DEBIAN/md5sums", cwd=tree)
    for line in run("dpkg-deb", "--contents", str(package)).splitlines():
        assert line.startswith(("drwxr-xr-x root/root", "-rw-r--r-- root/root"))

    built_using = run("dpkg-deb", "--field", str(package), "Built-Using").strip()
    sources = dict(re.findall(r"(\S+) \(= (\S+)\)", built_using))
    assert {"linux", "busybox", "qemu", "glibc"} <= sources.keys()
    assert f"Debian {sources['linux']} ".encode() in (tree / FILES / "kernel").read_bytes()
    copyright_file = (tree / DOCUMENTS / "copyright").read_text()
    assert [one for one in built_using.split(", ") if one not in copyright_file] == []

    busybox = build(print)[0].with_name("packages") / "bin/busybox"
    initrd = (tree / FILES / "initrd").read_bytes()
    names = subprocess.check_output([busybox, "cpio", "-t"], input=initrd).decode().split()
    libraries = [name for name in names if re.fullmatch(r"lib/[^/]+\.so[.\d]*", name)]
    assert "init" in names
    assert libraries
    for name in libraries:
        owner = owner_of(Path("/usr/lib/x86_64-linux-gnu", Path(name).name))
        assert (tree / DOCUMENTS / "licenses" / owner.partition(":")[0]).stat().st_size
        assert run("dpkg-query", "--show", "--showformat=${source:Package}", owner) in sources


def test_the_file_readers_package_names_what_is_in_it_and_nothing_else(tmp_path: Path) -> None:
    run(str(CHECKOUT / "configs/debian/build-file-reader"), str(tmp_path))
    [package] = tmp_path.glob("novacron-file-reader_*_all.deb")
    tree = tmp_path / "tree"
    run("dpkg-deb", "--raw-extract", str(package), str(tree))
    run("md5sum", "--check", "DEBIAN/md5sums", cwd=tree)
    installed = tree / guest_files.DIRECTORIES[-1].relative_to("/")
    assert sorted(path.name for path in installed.iterdir()) == sorted(packaged_guests.FILES)

    built_using = run("dpkg-deb", "--field", str(package), "Built-Using")
    sources = dict(re.findall(r"(\S+) \(= (\S+)\)", built_using))
    assert {"linux", "busybox", "lvm2", "ntfs-3g", "glibc", "systemd"} <= sources.keys()
    assert "gnutls28" not in sources  # fetched for a program of NTFS-3G that stays outside
    assert f"Debian {sources['linux']} ".encode() in (installed / "kernel").read_bytes()
    licences = tree / "usr/share/doc" / guest_files.PACKAGE / "licenses"
    assert {"lvm2", "ntfs-3g", "libc6", "libudev1"} <= {path.name for path in licences.iterdir()}
