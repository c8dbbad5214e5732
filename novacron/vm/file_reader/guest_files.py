"""Finds the reader's kernel and initrd on this host, and says which hardware they expect."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from novacron.vm.errors import VmUnavailableError
from novacron.vm.packaged_guests import BUILD_DIRECTORY, find_directory

PACKAGE: Final = "novacron-file-reader"
DIRECTORIES = (BUILD_DIRECTORY / "file-reader", Path("/usr/share/novacron/file-reader"))
INSTALL_REMEDY: Final = (
    f"install the package {PACKAGE} of this release on this host; "
    "in a clone, run `python -m guest.file_reader`"
)

MEMORY_MIB: Final = 384
PORT_NAME: Final = "org.novacron.files"
"""The name of the guest's only virtio-serial port."""
APPEND: Final = (
    "console=ttyS0 quiet panic=-1 oops=panic cryptomgr.notests mitigations=off nokaslr "
    "noreplace-smp rodata=off "
    "initcall_blacklist=cubictcp_register,dev_map_init,bpf_rstat_kfunc_init,"
    "bpf_key_sig_kfuncs_init,trace_eval_init,tracer_init_tracefs,init_blk_tracer,"
    "init_kprobe_trace,crypto_kdf108_init,blake2s_mod_init,init_encrypted,slab_sysfs_init"
)
"""The kernel's command line. With ``-no-reboot``, a fault of the kernel ends QEMU at once.

Self-tests, tracing and hardening are slow under emulation, and the host distrusts the guest anyway.
"""


def disk_serial(index: int) -> str:
    """Return the serial number that the virtio disk needs which is at *index* of the disks' names."""
    return f"disk{index}"


async def find_guest() -> trio.Path:
    """Return the directory with the kernel and the initrd. Raises VmUnavailableError."""
    if directory := await find_directory(DIRECTORIES):
        return directory
    raise VmUnavailableError(
        "the file reader is not installed",
        why=f"there is no kernel and initrd in {DIRECTORIES[-1]}",
        remedy=INSTALL_REMEDY,
    )
