"""A writing guest loses nothing on lanes, nor on the single stream of an older node."""

import pytest

from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.qemu_host import MIB, boot, ended, shell

pytestmark = pytest.mark.slow


async def test_the_nodes_agree_on_the_streams_and_every_write_arrives(hosts):
    streams = []

    def note_stream(*place):
        if place[1:] == ("stream",) and place[0] not in ("vm.disk", "vm.image"):
            streams.append(place[0])

    async def move(source, destination, name):
        streams.clear()
        task = await source.migration.migrate(MigrateVm(vm="web", to=name), "test")
        await ended(source, task)
        assert (await shell(destination, "memory check")).startswith("good")
        return sorted(streams)

    hosts[0].peers.board.passing = note_stream
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot(a, memory_bytes=128 * MIB)
        await shell(a, "memory fill 16; memory dirty 2000 8")
        hosts[0].peers.migration_lanes, hosts[1].peers.migration_lanes = 16, 5
        assert await move(a, b, "b") == ["vm.pages"] * 5 + ["vm.state"]
        hosts[0].peers.lanes = False
        assert await move(b, a, "a") == ["vm.memory"]
