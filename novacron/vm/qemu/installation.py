"""The QEMU that is installed on this host."""

from __future__ import annotations

import os
import re
import shutil

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.cpu_models import read_model_names
from novacron.vm.qemu.processes import Processes

PROGRAM = "qemu-system-x86_64"
PACKAGE = "qemu-system-x86"
MIN_QEMU_VERSION = (6, 2)  # Ubuntu 22.04's
TIMEOUT_SECONDS = hang_timeout(20.0)
UEFI_FILES = (
    ("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"),
    ("/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd"),
    ("/usr/share/edk2/ovmf/OVMF_CODE.fd", "/usr/share/edk2/ovmf/OVMF_VARS.fd"),
)
"""The UEFI code and variables template, where Debian and Fedora install them."""
SECURE_BOOT_FILES = (
    ("/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"),
    ("/usr/share/edk2/ovmf/OVMF_CODE.secboot.fd", "/usr/share/edk2/ovmf/OVMF_VARS.secboot.fd"),
)
"""The same, built with SMM and with Microsoft's keys enrolled."""


class Qemu(Record):
    path: str
    version: tuple[int, int]
    text: str  # the full version string
    machine_type: str  # the newest versioned `pc` machine type
    machine_types: tuple[str, ...] = ()  # all versioned `pc` machine types


class QemuLocator:
    """Finds the QEMU binary and caches its details until it is replaced."""

    def __init__(self, configured: str | None, processes: Processes) -> None:
        self._processes = processes
        self._configured = configured
        self._known: Qemu | None = None
        self._stamp: tuple[int, int] | None = None
        self._lock = trio.Lock()
        self._cpu_models: dict[Qemu, tuple[str, ...]] = {}

    async def cpu_models(self) -> tuple[str, ...]:
        """Return the names of QEMU's CPU models. Raises as :meth:`get`."""
        qemu = await self.get()
        if qemu not in self._cpu_models:
            listed = await _capture_qemu_output(self._processes, qemu.path, "-cpu", "help")
            self._cpu_models = {qemu: read_model_names(listed)}
        return self._cpu_models[qemu]

    async def get(self) -> Qemu:
        """Return the installed QEMU. Raises VmUnavailableError if it is missing or unusable."""
        path = self._configured or shutil.which(PROGRAM)
        if path is None:
            raise VmUnavailableError(
                "QEMU is not installed on this host",
                why=f"{PROGRAM} was not found",
                remedy=f"on Debian and Ubuntu: apt install {PACKAGE} qemu-utils",
            )
        async with self._lock:
            try:
                status = os.stat(path)
            except OSError as exc:
                raise VmUnavailableError(
                    "cannot use QEMU",
                    why=f"{path}: {exc.strerror}",
                    remedy="set the path of the QEMU binary, or remove the setting",
                    key="vm.qemu",
                ) from exc
            stamp = (status.st_mtime_ns, status.st_ino)
            if self._known is None or stamp != self._stamp:
                self._known = await _read_qemu_version_and_types(self._processes, path)
                self._stamp = stamp
            return self._known


async def _read_qemu_version_and_types(processes: Processes, path: str) -> Qemu:
    """Query a QEMU binary for its version and machine types; reject one that is too old."""
    text = await _capture_qemu_output(processes, path, "-version")
    found = re.search(r"version (\d+)\.(\d+)[.\d]*", text)
    if found is None:
        raise _qemu_unusable_error(path, "cannot determine the QEMU version")
    version = int(found[1]), int(found[2])
    if version < MIN_QEMU_VERSION:
        raise _qemu_unusable_error(
            path, f"{found[0]} is too old; {MIN_QEMU_VERSION[0]}.{MIN_QEMU_VERSION[1]} is required"
        )
    listed = await _capture_qemu_output(processes, path, "-machine", "help")
    newest = re.search(r"^pc\s.*alias of (pc-i440fx-\S+?)\)", listed, re.M)
    if newest is None:
        raise _qemu_unusable_error(path, "the machine type pc is not supported")
    types = tuple(re.findall(r"^pc-i440fx-\S+", listed, re.M))
    return Qemu(path, version, found[0].removeprefix("version "), newest[1], types)


async def _capture_qemu_output(processes: Processes, path: str, *arguments: str) -> str:
    try:
        with stalls.fail_after(TIMEOUT_SECONDS):
            done = await processes.run(
                [path, *arguments], capture_stdout=True, capture_stderr=True, check=False
            )
    except trio.TooSlowError:
        raise _qemu_unusable_error(path, f"timed out after {TIMEOUT_SECONDS:g} s") from None
    except OSError as exc:
        raise _qemu_unusable_error(path, exc.strerror or str(exc)) from exc
    if done.returncode:
        raise _qemu_unusable_error(path, done.stderr.decode(errors="replace").strip()[:300])
    return done.stdout.decode(errors="replace")


def _qemu_unusable_error(path: str, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"cannot use QEMU at {path}",
        why=why,
        remedy=f"install a newer QEMU, such as Debian's {PACKAGE}",
        key="vm.qemu",
    )


def find_uefi_files(*, secure_boot: bool) -> tuple[str, str]:
    """Return the paths of the UEFI code and variables template. Raises VmUnavailableError."""
    for code, variables in SECURE_BOOT_FILES if secure_boot else UEFI_FILES:
        if os.path.exists(code) and os.path.exists(variables):
            return code, variables
    if secure_boot:
        raise VmUnavailableError(
            "Secure Boot firmware is not installed on this host",
            why="no OVMF with Microsoft's keys was found",
            remedy="on Debian and Ubuntu: apt install ovmf",
        )
    raise VmUnavailableError(
        "UEFI firmware is not installed on this host",
        why=f"{UEFI_FILES[0][0]} does not exist",
        remedy="on Debian and Ubuntu: apt install ovmf; or omit --uefi",
    )
