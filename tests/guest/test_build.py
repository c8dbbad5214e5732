"""What the small guest is built of."""

from __future__ import annotations

import lzma
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from guest import build as module
from guest.archive import Archive


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where a build of the test's own goes, with the packages that were fetched before."""
    module.build(print)
    packages = module.BUILD_DIR / "packages"
    monkeypatch.setattr(module, "BUILD_DIR", tmp_path / "guest")
    shutil.copytree(packages, tmp_path / "guest/packages")
    return tmp_path / "guest"


@pytest.mark.root("creates a device file")
def test_an_archive_holds_folders_files_links_and_devices(tmp_path: Path) -> None:
    archive = Archive()
    archive.add_file("a/b/hello", b"hello\n", executable=True)
    archive.add_file("a/b/empty", b"")
    archive.add_symlink("a/link", "b/hello")
    archive.add_character_device("dev/console", 5, 1)
    busybox = module.build(print)[0].with_name("packages") / "bin/busybox"
    subprocess.run([busybox, "cpio", "-id"], input=archive.finish(), cwd=tmp_path, check=True)
    assert (tmp_path / "a/link").read_bytes() == b"hello\n"
    assert os.access(tmp_path / "a/b/hello", os.X_OK)
    assert (tmp_path / "a/b/empty").read_bytes() == b""
    console = (tmp_path / "dev/console").stat()
    assert (os.major(console.st_rdev), os.minor(console.st_rdev)) == (5, 1)


def test_a_finished_build_is_left_alone(folder: Path) -> None:
    said: list[str] = []
    kernel, initrd = module.build(said.append)
    before = initrd.stat()
    assert module.build(said.append) == (kernel, initrd)
    assert initrd.stat().st_ino == before.st_ino
    assert said == ["Building the guest"]


def test_builds_at_once_make_one_guest(folder: Path) -> None:
    program = (
        "import sys; from pathlib import Path; from guest import build\n"
        f"build.BUILD_DIR = Path({str(folder)!r}); build.build(print)"
    )
    running = [
        subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True)
        for _ in range(3)
    ]
    said = "".join(process.communicate()[0] for process in running)
    assert [process.returncode for process in running] == [0, 0, 0]
    assert said == "Building the guest\n"
    assert sorted(path.name for path in folder.iterdir()) == [
        *("built-from", "initrd", "kernel", "lock", "packages")
    ]


def test_modprobe_loads_first_what_others_need() -> None:
    needs = {"net": ["virtio", "ring"], "virtio": ["ring"], "ring": []}
    assert module.render_modules_dep(needs).splitlines() == [
        "ring.ko:",
        "virtio.ko: ring.ko",
        "net.ko: virtio.ko ring.ko",
    ]


def kernel_package(folder: Path, top: str, suffix: str, modules: dict[str, str]) -> Path:
    """Unpacks a package with *modules* and their dependencies; all other drivers are built in."""
    tree = folder / "tree"
    drivers = tree / top / "modules/6.12.0-cloud-amd64"
    drivers.mkdir(parents=True)
    for name, depends in modules.items():
        data = f"\0depends={depends}\0".encode()
        (drivers / f"{name}{suffix}").write_bytes(lzma.compress(data) if "xz" in suffix else data)
    built_in = [f"kernel/drivers/{name}.ko\n" for name in module.MODULES if name not in modules]
    (drivers / "modules.builtin").write_text("".join(built_in))
    (tree / "DEBIAN").mkdir()
    (tree / "DEBIAN").chmod(0o755)
    (tree / "DEBIAN/control").write_text("Package: kernel\nVersion: 1\nArchitecture: all\n")
    module.run("dpkg-deb", "--build", str(tree), str(folder / "kernel.deb"))
    module._unpack_package(folder / "kernel.deb", folder / "packages")
    return folder / "packages"


@pytest.mark.parametrize(
    ("top", "suffix"), [("lib", ".ko"), ("usr/lib", ".ko.xz")], ids=["Debian 12", "Debian 13"]
)
def test_the_guest_gets_the_modules_that_are_not_built_in_and_their_dependencies(
    tmp_path: Path, top: str, suffix: str
) -> None:
    modules = {"virtio_net": "net-failover", "net-failover": "failover", "failover": "", "xfs": ""}
    assert module.module_dependencies(kernel_package(tmp_path, top, suffix, modules)) == {
        "virtio_net": ["net_failover"],
        "net_failover": ["failover"],
        "failover": [],
    }


def test_a_driver_that_the_kernel_lacks_is_named(tmp_path: Path) -> None:
    packages = kernel_package(tmp_path, "lib", ".ko", {"virtio_net": "dimlib"})
    with pytest.raises(module.GuestError, match="dimlib"):
        module.module_dependencies(packages)


def test_a_machine_without_apt_is_told_what_the_guest_is_made_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "BUILD_DIR", tmp_path)
    monkeypatch.setitem(os.environ, "PATH", str(tmp_path))
    with pytest.raises(module.GuestError, match="apt-get"):
        module.build(print)
