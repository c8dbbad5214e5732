"""Only those tests run whose privileges and programs are here.

A test that lacks root or a program is skipped with the reason. Under CI it fails instead, so that
the gate never passes on tests that did not run.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NoReturn

import pytest

TESTS = Path(__file__).parent

_QEMU = ("qemu-system-x86_64", "qemu-img")
PROGRAMS_OF_NODES = {
    "api/logins/test_local.py": _QEMU,
    "api/operations/test_conditional.py": _QEMU,
    "api/test_forwarded.py": _QEMU,
    "architecture/test_startup_imports.py": _QEMU,
    "bench/test_subjects.py": (*_QEMU, "etcd"),
    "cluster/state/": ("etcd",),
    "guest/": _QEMU,
    "guides/test_story_": (*_QEMU, "etcd", "restic", "swtpm", "ceph-mon", "npm"),
    "integration/test_logins.py": ("etcd",),
    "integration/test_migration": _QEMU,
    "integration/test_monitoring.py": _QEMU,
    "integration/test_placement.py": _QEMU,
    "integration/test_vm_": _QEMU,
    "integration/test_web_page": (*_QEMU, "chromium-headless-shell", "npm"),
    "model/": _QEMU,
    "orchestration/": _QEMU,
    "orchestration/vms/test_nic_names.py": ("udevadm",),
    "trials/": (*_QEMU, "etcd"),
    "vm/": _QEMU,
}
"""By the beginning of a test's path. A node goes on without these, so its test would only wait in vain.

A program that a test starts itself needs no entry: the error names it.
"""


def unavailable(reason: str) -> NoReturn:
    if os.environ.get("CI"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def require_root(why: str) -> None:
    if os.geteuid() != 0:
        unavailable(f"needs root: {why}")


@contextmanager
def tmpfs(folder: Path, size: int | str) -> Iterator[Path]:
    """A file system of *size* at *folder*, for a test to fill."""
    require_root("mounts a file system")
    folder.mkdir(exist_ok=True)
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(folder)]
    done = subprocess.run(mount, capture_output=True, text=True)
    if done.returncode:  # as for the root of a container
        unavailable(f"cannot mount a file system: {done.stderr.strip()}")
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


@contextmanager
def overlay(directory: Path, folder: Path) -> Iterator[Path]:
    """Yield a mount below *folder* with the files of *directory*, but with file locks of its own."""
    require_root("mounts a file system")
    lower, work, point = places = [folder / name for name in ("lower", "work", "mount")]
    for place in places:
        place.mkdir(parents=True)
    # With an index, the kernel refuses a second mount of the same upper directory.
    options = f"lowerdir={lower},upperdir={directory},workdir={work},index=off"
    mount = ["mount", "-t", "overlay", "-o", options, "overlay", str(point)]
    done = subprocess.run(mount, capture_output=True, text=True)
    if done.returncode:
        unavailable(f"cannot mount a file system: {done.stderr.strip()}")
    try:
        yield point
    finally:
        subprocess.run(["umount", "--lazy", str(point)], check=True)


@cache
def missing_programs() -> dict[str, str]:
    """Those of tests/install-packages that are not installed, each with its Debian package."""
    listed = re.findall(r"^  ([\w-]+):([\w.+-]+)", (TESTS / "install-packages").read_text(), re.M)
    missing = {name: package for name, package in listed if not shutil.which(name)}
    if not shutil.which("postgres") and not any(Path("/usr/lib/postgresql").glob("*/bin/postgres")):
        missing["postgres"] = "postgresql"
    if not shutil.which("apt-get"):  # fetches what the guest is made of
        missing["apt-get"] = "apt"
    return missing


def _not_installed(program: str) -> str:
    return f"{program} is not installed (Debian: apt-get install {missing_programs()[program]})"


def _messages(error: BaseException | None) -> Iterator[str]:
    if error is not None:
        yield str(error)
        for inner in (*getattr(error, "exceptions", ()), error.__cause__):
            yield from _messages(inner)


def program_missed_by(error: BaseException) -> str | None:
    """The program that is not installed and that *error* names, itself or by its package."""
    words = set(re.findall(r"[\w-]+", " ".join(_messages(error))))
    return next(
        (name for name, package in missing_programs().items() if {name, package} & words), None
    )


def pytest_configure() -> None:
    # Debian keeps servers and mke2fs where only root's path leads.
    path = os.environ.get("PATH", os.defpath).split(os.pathsep)
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys([*path, "/usr/sbin", "/sbin"]))
    missing_programs()  # before a test changes the path


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("root"):
        require_root(*marker.args)
    for beginning, programs in PROGRAMS_OF_NODES.items():
        if item.nodeid.startswith(f"tests/{beginning}"):
            for program in programs:
                if program in missing_programs():
                    unavailable(_not_installed(program))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    excusable = report.failed and not os.environ.get("CI")
    if excusable and call.excinfo and (program := program_missed_by(call.excinfo.value)):
        report.outcome = "skipped"
        report.longrepr = (str(item.path), 0, f"Skipped: {_not_installed(program)}")
    return report
