"""The server's thread ends with its task, and a failed read names its cause."""

import errno
from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.saved_files import disk_exports
from novacron.system import unix_sockets
from novacron.vm.errors import VmError
from novacron.vm.storage.nbd import Export


async def served(nursery, tmp_path, read, failures):
    listener = await disk_exports.listen(tmp_path / "disk")
    disk = SimpleNamespace(read=read)
    nursery.start_soon(disk_exports.serve, listener, disk, 4096, failures.append)
    return await unix_sockets.connect(tmp_path / "disk")


@pytest.mark.parametrize("is_reading", [False, True])
async def test_a_cancelled_server_hangs_up(tmp_path, is_reading):
    asked, failures = trio.Event(), []

    async def hang(offset, length):
        asked.set()
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        stream = await served(nursery, tmp_path, hang, failures)
        export = await Export.open_foreign(stream)
        if is_reading:
            nursery.start_soon(export.read, 0, 512)
            await asked.wait()
        nursery.cancel_scope.cancel()
    async with stream:
        assert (await stream.receive_some(), failures) == (b"", [])


async def test_a_failed_read_is_reported_with_its_cause(tmp_path):
    failures = []

    async def fail(offset, length):
        raise OSError(errno.ESTALE, "Stale file handle")

    async with (
        trio.open_nursery() as nursery,
        await served(nursery, tmp_path, fail, failures) as stream,
    ):
        with pytest.raises(VmError, match="Input/output error"):
            await (await Export.open_foreign(stream)).read(0, 512)
    assert ["Stale file handle" in str(one) for one in failures] == [True]
