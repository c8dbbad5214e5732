"""Two sites of whole nodes: a guest that writes migrates to the other site and back."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import pytest
import trio

from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.migration import messages
from novacron.orchestration.sites.copies.records import COPIES
from novacron.orchestration.sites.migration.component import SiteMigration
from novacron.orchestration.sites.pairing.errors import SiteUnreachableError
from novacron.orchestration.sites.protection.records import PROTECTIONS
from novacron.units import MIB
from novacron.vm.devices import state_files
from novacron.vm.errors import VmConflictError
from novacron.vm.live import migration
from tests.orchestration.sites.paired import site_nodes
from tests.orchestration.sites.recovery.test_two_sites import (
    SETTINGS,
    create_vms,
    cut,
    done,
    has_left,
    host,
    protect,
    runs,
    send_round,
    sent_bytes,
    sites,
    task,
    trash,
    view,
    vm_of,
)
from tests.orchestration.sites.recovery.test_two_sites import shell as run_in_guest
from tests.vm.launching import end_processes
from tests.waiting import until

pytestmark = pytest.mark.slow

WRITER = """n=0; while [ ! -e /tmp/stop ]; do
printf '%511s\\n' $n | dd of=/dev/vda seek=$n conv=fsync; n=$((n+1)); echo $n >/tmp/n; sleep 0.2
done; touch /tmp/stopped"""


@asynccontextmanager
async def second_node(root):
    """The other site does not dial it, so its streams are relayed. It has a shared pool."""
    (root / "nfs").mkdir()
    pools = {"vm.pools": {"nfs": str(root / "nfs")}, "vm.shared_pools": ["nfs"]}
    async with site_nodes(root, "dr-2", settings=SETTINGS | pools) as [node]:
        try:
            yield node
        finally:
            end_processes(node.directory)


async def migrate(node, *words, status=0):
    token = node.security.tokens.admin_path
    connection = ["--address", node.real.addresses["rest"], "--token-file", str(token)]
    command = [sys.executable, "-m", "novacron", "vm", "migrate", *words, *connection]
    ran = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    assert ran.returncode == status, ran.stdout + ran.stderr
    return ran.stdout.decode()


async def shell(node, text):
    """A round pauses the guest for a moment."""
    while True:
        with suppress(VmConflictError):
            return await run_in_guest(node, text)
        await trio.sleep(0.1)


async def check_writes_go_on(node):
    await shell(node, "rm -f /tmp/n; until [ -e /tmp/n ]; do sleep 0.05; done")


def is_settled(node):
    moves = any(vm.move for vm in host(node).inventory.vms.values())
    return not moves and not any(one.handover for one in view(node, PRIMARIES).values())


async def test_a_writing_guest_migrates_to_the_other_site_and_back(tmp_path):
    async with second_node(tmp_path) as relayed, sites(tmp_path) as ([main], [near]):
        web, state = await create_vms(main)
        await shell(main, "dd if=/dev/urandom of=/dev/vda bs=1M seek=4 count=4 conv=fsync")
        await done(main, "vms/db/snapshots", name="before")
        await protect(main, "db", "web", every_seconds=3600, network_map={"backend": "dr-backend"})
        first_copies = sent_bytes()
        await shell(main, f"({WRITER}) </dev/null >/dev/null 2>&1 &")

        await near.call("PATCH", "sites/main", may_start=False)
        refusal = await main.refused("POST", "vms/db/site-migration", site="dr", to="dr-1")
        assert "site edit main --may-start" in refusal
        await near.call("PATCH", "sites/main", may_start=True, pools=["local", "nfs"])
        options = ["--to", "DR/dr-1", "--map-network", "backend=secret", "--dry-run"]
        assert "network secret is not granted" in await migrate(main, "web", *options, status=1)
        options = {"site": "dr", "to": "dr-1", "pool_map": {"local": "fast"}}
        refusal = await main.refused("POST", "vms/web/site-migration", **options)
        assert "has not granted pool fast" in refusal

        await done(main, "vms/web/site-migration", site="dr")
        there = vm_of(near, "web")
        assert there.generation_id == web.generation_id != ""
        assert [(nic.mac, nic.network, nic.ipv4, nic.host_loopback) for nic in there.nics] == [
            (web.nics[0].mac, "dr-backend", "10.20.0.5", False),
            (web.nics[1].mac, None, None, False),
        ]
        assert await state_files.read_all(host(near).pools, there, {}) == state

        # Only now: a cluster on loopback cannot create a private network.
        await relayed.join(near)
        await until(lambda: relayed.id in main.sites.peers("dr").round_trips())
        await until(lambda: relayed.reaches("main"))
        await relayed.real[SiteMigration].use()
        await near.call("POST", "node/cordon")
        plan = await main.call("POST", "vms/db/site-migration/plan", site="dr")
        assert plan["fits"], plan
        assert (plan["node"], plan["live"]) == ("dr/dr-2", True)
        assert plan["disk_bytes"] >= 4 * MIB

        await near.call("POST", "node/uncordon")

        # Before the handover, the source needs no answer to keep the VM.
        [withdraw], broken = cut(messages.WITHDRAW), SiteUnreachableError("the link is cut")
        with withdraw, patch.object(migration, "prepare", side_effect=broken):
            failed = await task(main, "vms/db/site-migration", site="dr", to="dr-1")
            assert "the link is cut" in failed.error["what"]
            await until(lambda: is_settled(main) and not vm_of(near, "db"))

        # The link is cut before the destination hears of the handover.
        take, withdraw = cut(messages.TAKE, messages.WITHDRAW)
        with take, withdraw:
            failed = await task(main, "vms/db/site-migration", site="dr", to="dr-1")
            assert "the link is cut" in failed.error["what"]
            refusal = await main.refused("POST", "vms/db/resume")
            assert "may already be running" in refusal
            # The VM could fail over within that site, so the loss of one host there proves nothing.
            assert "cancel" not in refusal
            assert "no other node at its site runs" in (await main.call("GET", "vms/db"))["why"]
        await until(lambda: is_settled(main) and not vm_of(near, "db"))
        await until(lambda: not host(main).tasks.unfinished())
        await check_writes_go_on(main)

        options = ["--to", "dr/dr-2", "--map-pool", "local=nfs"]
        assert "migrated db to dr/dr-2" in await migrate(main, "db", *options)
        await check_writes_go_on(relayed)
        await until(lambda: has_left(main, "db") and is_settled(relayed))
        db = vm_of(relayed, "db")
        assert (db.pool, db.disks[0].pool, db.snapshots) == ("nfs", "nfs", ())
        assert "db" in [one.vm_name for one in trash(main)]
        assert [view(one, PRIMARIES)[db.id].is_here for one in (main, relayed)] == [False, True]
        assert [{*one.vms} for one in view(relayed, PROTECTIONS).values()] == [{db.id, web.id}]
        assert {one.name for one in view(relayed, COPIES).values() if one.locked} == {"db", "web"}
        await send_round(relayed, "main", "db")
        assert sent_bytes() - first_copies < MIB

        # On the way back the response is lost, and the source restarts before it can ask again.
        async def lose_response(*arguments):
            await call_take(*arguments)
            raise SiteUnreachableError("the link is cut")

        call_take, [withdraw] = messages.TAKE.call, cut(messages.WITHDRAW)
        with withdraw, patch.object(messages.TAKE, "call", lose_response):
            failed = await task(relayed, "vms/db/site-migration", site="main")
            assert "the link is cut" in failed.error["what"]
            await relayed.stop()
        await relayed.start()
        await until(lambda: not vm_of(relayed, "db") and is_settled(main))
        assert not runs(relayed, "db")
        assert not any(state.launches for state in host(relayed).power._states.all().values())

        await check_writes_go_on(main)
        stop = "touch /tmp/stop; until [ -e /tmp/stopped ]; do sleep 0.05; done; cat /tmp/n"
        count = int(await shell(main, stop))
        read = f"echo 3 >/proc/sys/vm/drop_caches; dd if=/dev/vda count={count} | tr -d ' '"
        assert (await shell(main, read)).split() == [*map(str, range(count))]
        await done(main, "vms/db/stop", force=True)
