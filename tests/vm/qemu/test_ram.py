"""RAM is used only where the kernel has a private mapping of exactly its bounds."""

import mmap
import os
from pathlib import Path

import pytest

from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.qemu.launcher import Launch
from novacron.vm.qemu.processes import Process
from novacron.vm.qemu.ram import allocated_bytes

SMAPS = """\
200000-400000 rw-p 00000000 00:00 0 
Rss:                 100 kB
Swap:                 20 kB
SwapPss:              20 kB
VmFlags: rd wr
400000-600000 rw-s 00000000 00:01 7                          /memfd:guest (deleted)
Rss:                   4 kB
600000-800000 rw-p 00000000 fe:00 12                         /usr/bin/qemu
Rss:                   4 kB
800000-a00000 ---p 00000000 00:00 0 
Rss:                   0 kB
"""  # noqa: W291


@pytest.mark.parametrize(
    ("address", "size_bytes", "found"),
    [
        (0x200000, 0x200000, 120 * 1024),
        (0x200000, 0x200000 + mmap.PAGESIZE, None),
        (0x200000, 0x100000, None),
        (0x300000, 0x100000, None),
        (0x400000, 0x200000, None),
        (0x600000, 0x200000, None),
        (0x800000, 0x200000, None),
    ],
)
def test_only_an_exact_private_anonymous_mapping_counts(address, size_bytes, found):
    assert allocated_bytes(SMAPS, address, size_bytes) == found


async def test_the_launcher_opens_three_files_of_the_very_process(launcher, launcher_data):
    place = launcher_data.root / "vm" / "run" / "web"
    place.mkdir(parents=True)
    child = await launcher.start(Launch("web", ("sleep", "1000"), str(place)))
    process = Process("web", child.pid, child.started)
    for name in ("mem", "pagemap", "smaps"):
        descriptor = await launcher.open_proc_file(process, name)
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        os.close(descriptor)
        assert path == Path(f"/proc/{child.pid}/{name}")
    with pytest.raises(VmInvalidError):
        await launcher.open_proc_file(process, "environ")
    for other in ({"pid": os.getpid()}, {"started": child.started + 1}, {"vm_id": "db"}):
        with pytest.raises(VmNotFoundError):
            await launcher.open_proc_file(process._replace(**other), "mem")
