"""What the small guest can do, besides what the tests of the orchestration ask of it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.orchestration.qemu_host import MIB, Host, boot, run

pytestmark = pytest.mark.slow


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    host = Host(tmp_path)
    yield host
    host.end()


async def test_it_finds_its_writes_and_uses_its_disks(host: Host) -> None:
    async with host.running() as parts:
        await boot(parts, disk_bytes=16 * MIB)

        assert await run(parts, "web", "memory", "fill", "32") == "filled 8192\n"
        assert await run(parts, "web", "memory", "dirty", "2000", "8") == "ok\n"
        written = 0
        while not written:
            written = int((await run(parts, "web", "memory", "stat")).split()[1])
        assert (await run(parts, "web", "memory", "check")).startswith("good ")

        script = "mke2fs /dev/vda >/dev/null && mount /dev/vda /mnt && echo kept >/mnt/file && cat /mnt/file"
        assert await run(parts, "web", "sh", "-c", script) == "kept\n"
        assert await run(parts, "web", "stty", "-F", "/dev/ttyS0", "size") == "24 80\n"
