"""A guest that writes faster than its link carries moves all the same."""

import pytest

from novacron.orchestration.migration.requests import MigrateVm
from novacron.tasks.record import ENDED
from novacron.vm.qemu import qmp
from tests.orchestration.qemu_host import MIB, boot, ended, shell
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

COMMAND_SECONDS = 5.0


async def test_it_is_slowed_down_until_it_has_moved(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot(a, memory_bytes=128 * MIB)
        # Whole pages, so that no difference is smaller than the page.
        await shell(a, "memory fill 16 random; memory dirty 20000 512")
        # Half of the downtime is kept for the switch-over.
        wanted = MigrateVm(vm="web", to="b", limit_bps=15 * MIB, max_downtime=0.2)
        task = await a.migration.migrate(wanted, "test")
        texts = set()
        view = a.tasks.view(task.id)
        while view["state"] not in ENDED:
            view = await a.tasks.watch(task.id, view["version"], 5)
            texts.add(view["progress"]["text"])
        await ended(a, task)
        assert any("throttled by" in text for text in texts), texts
        assert (await shell(b, "memory check")).startswith("good")


async def test_a_switch_over_may_outlast_the_deadline_of_a_monitor_command(hosts, monkeypatch):
    # Stretched, the deadline would outlast the switch-over.
    monkeypatch.setitem(qmp.QmpMonitor.execute.__kwdefaults__, "within", COMMAND_SECONDS)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot(a, memory_bytes=128 * MIB)
        await shell(a, "memory fill 16 random")
        source = a.power.state(vm_named(a.inventory, "web").id).guest
        execute = source.execute

        async def send_everything_at_the_end(command, arguments=None, **options):
            if "downtime-limit" in (arguments or {}):
                arguments = arguments | {"downtime-limit": 2_000_000}
            return await execute(command, arguments, **options)

        # QEMU then pauses the guest at once, and is silent until all is sent.
        source.execute = send_everything_at_the_end
        wanted = MigrateVm(vm="web", to="b", limit_bps=4 * MIB, max_downtime=60)
        result = await ended(a, await a.migration.migrate(wanted, "test"))
        assert result["sent_bytes"] > wanted.limit_bps * COMMAND_SECONDS
        assert (await shell(b, "memory check")).startswith("good")
