"""Two sites of two real nodes each, and a guest that never stops writing."""

from __future__ import annotations

import json
import time
from functools import partial
from unittest.mock import patch

import pytest
import trio

from novacron.cli import main as run_command
from novacron.errors import NovaCronError, TransientError
from novacron.orchestration.frame.requests import DeleteVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.sites.copies import messages
from novacron.orchestration.sites.copies.directory import offer_of
from novacron.orchestration.sites.copies.reception import parse_notes
from novacron.orchestration.sites.copies.records import COPIES, copy_key
from novacron.orchestration.sites.pairing import routes
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE
from novacron.orchestration.sites.protection import metrics, sender
from novacron.orchestration.sites.protection.records import PROGRESS
from novacron.orchestration.sites.protection.selection import DEFAULT_POLICY
from novacron.vm.errors import VmError, VmUnavailableError
from tests.orchestration.qemu_host import FEATURES, MIB, boot, create, ended, parts_of, shell
from tests.orchestration.sites.paired import pair, site_nodes
from tests.vm.launching import end_processes
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

SLOTS, SLOT_BYTES = 8, 256 * 1024
WRITER = (
    "n=0; while :; do n=$((n+1)); printf %08d $n | "
    f"dd of=/dev/vda bs={SLOT_BYTES} seek=$((n%{SLOTS})) conv=fsync; echo $n >>/tmp/written; sleep 0.2; done"
)
GRANTS = {"storage_bytes": 1 << 30, "pools": ["local", "ssd"], "min_history_seconds": 3600}


class Sites:
    """``dr-2`` alone has the pool ssd, and ``main`` can dial only ``dr-1``."""

    def __init__(self, nodes, capsys):
        self.main, self.main_2, self.dr, self.dr_2 = nodes
        self._capsys = capsys

    async def start(self, root):
        (root / "ssd").mkdir()
        self.dr_2.settings["vm.pools"] = {"ssd": str(root / "ssd")}
        for first, second in ((self.main, self.main_2), (self.dr, self.dr_2)):
            await first.start()
            await second.join(first)
        await pair(self.main, self.dr, GRANTS)
        for node in (self.main, self.main_2, self.dr, self.dr_2):
            await until(partial(node.reaches, "main" if "dr" in node.name else "dr"), every=0.05)
            await self.load(node)

    async def load(self, node):
        node.services = {kind.name: await node.real[kind].use() for kind in FEATURES}
        node.parts = parts_of(node.real, node.services)
        node.protection, node.copies = (
            node.services[f"site_{x}"] for x in ("protection", "copies")
        )

    async def command(self, node, line, status=0):
        token = node.security.tokens.admin_path
        where = ["--address", node.real.addresses["rest"], "--token-file", str(token)]
        self._capsys.readouterr()
        found = await trio.to_thread.run_sync(run_command, ["site", *line.split(), *where])
        printed = "".join(self._capsys.readouterr())
        assert found == status, printed
        return printed

    async def shown(self, node, kind, condition):
        """Wait until the status of *node* has one copy of this *kind*, which meets *condition*."""

        def copies():
            return node.protection.report.overview(node.sites.pairings())[kind]

        try:
            await until(lambda: len(copies()) == 1 and condition(copies()[0]), every=0.05)
        except AssertionError as exc:
            exc.add_note(str(copies()))
            raise
        return copies()[0]

    async def round(self, node, vm, refusal=None):
        """Send a round, or get the *refusal*. As the scheduler does, wait for a site that is away."""
        deadline = trio.current_time() + 3 * DEADLINE
        while True:
            try:
                done = await node.protection.sender.run_round(node.sites.pairing("dr").id, vm.id)
            except NovaCronError as exc:
                if refusal and refusal in str(exc):
                    return None
                is_temporary = isinstance(exc, TransientError | VmUnavailableError)
                if not (refusal or is_temporary) or trio.current_time() > deadline:
                    raise
                await trio.sleep(0.5)
            else:
                assert refusal is None
                return done

    def key(self, vm):
        return copy_key(self.dr.sites.pairing("main").id, vm.id)

    async def last_write(self, holder, vm):
        """Return the guest's last write in the latest round, which must lack no earlier one."""
        stored = holder.copies.holder.stored(await holder.copies.holder.read(self.key(vm)))
        async with stored.reading((await stored.rounds())[-1].id) as opened:
            parts = {one.part.member: one for one in opened.parts}
            assert parts.keys() == {"root.qcow2", "kernel", "initrd"}
            assert parse_notes(opened.manifest).running
            slots = [await parts["root.qcow2"].read(n * SLOT_BYTES, 8) for n in range(SLOTS)]
        numbers = sorted(int(bytes(one)) for one in slots)
        assert numbers == [*range(numbers[0], numbers[0] + SLOTS)]
        return numbers[-1]


async def written(node, at_least):
    text = (
        f"until [ $(wc -l </tmp/written) -ge {at_least} ]; do sleep 0.2; done; wc -l </tmp/written"
    )
    return int(await shell(node.parts, text))


async def test_a_writing_guest_is_copied_to_a_second_site(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(sender, "MAX_RETRY_SECONDS", 0.5)
    monkeypatch.setattr(metrics, "INTERVAL_SECONDS", 0.5)
    async with site_nodes(tmp_path, "main-1", "main-2", "dr-1", "dr-2") as nodes:
        try:
            await (sites := Sites(nodes, capsys)).start(tmp_path)
            vm = await boot(sites.main.parts, tags=["prod"], disk_bytes=4 * MIB)
            start = f": >/tmp/written; ({WRITER}) </dev/null >/dev/null 2>&1 &"
            await shell(sites.main.parts, start)
            await written(sites.main, SLOTS)
            await protecting(sites, vm)
            await forecasting(sites, vm)
            await refusals(sites, vm)
            await migrating(sites, vm)
            await losing_the_holder(sites, vm, tmp_path / "ssd")
            await ending(sites, vm)
        finally:
            for node in nodes:
                end_processes(node.directory)


async def protecting(sites, vm):
    main, line = sites.main, "protect --tag Prod --to dr --every 1h --keep 0 --map-pool local=ssd"
    for wrong, text in (
        ("--map-pool other=fast", "has not granted pool fast"),
        ("--map-network lan=dr-lan", "has not granted network dr-lan"),
    ):
        assert text in await sites.command(main, f"{line} {wrong}", 1)
    printed = await sites.command(main, f"{line} --dry-run")
    assert "would copy web to dr every 1h, with a history of 1h, the minimum of dr" in printed
    assert "warning: project default is not granted" in printed
    assert "no VM is protected" in await sites.command(main, "status")

    await sites.command(main, line)
    sent = await sites.shown(sites.main_2, "sent", lambda one: one["state"] == "ok")
    assert sent["holder"] == "dr-2"
    first = await sites.last_write(sites.dr_2, vm)
    await written(main, first + 2)
    await sites.command(main, "protect --name prod --to dr --every 1s")
    await sites.shown(sites.dr, "held", lambda one: one["rounds"] >= 3)
    await sites.command(main, "protect --tag prod --to dr --every 1h")
    before = await written(main, 0)
    assert (await sites.round(main, vm)).sent_bytes < sent["sent_bytes"] / 10
    assert await sites.last_write(sites.dr_2, vm) >= before > first

    await sites.shown(sites.dr, "held", lambda one: one["state"] == "ok")
    assert "without a grant of project default" in await sites.command(sites.dr, "status --check")
    assert "ssd on dr-2" in await sites.command(sites.dr, "status --check")
    listed = [json.loads(await sites.command(one, "rounds web --json")) for one in (main, sites.dr)]
    assert [one["held_here"] for one in listed] == [False, True]
    assert listed[0]["rounds"][-1] == listed[1]["rounds"][-1]
    assert listed[0]["rounds"][-1]["id"] in await sites.command(sites.dr_2, "rounds web")
    assert "covers it by the tag prod" in await sites.command(main, "unprotect web --from dr", 1)


async def forecasting(sites, vm):
    main, line = sites.main, "protect --name prod --to dr --limit"
    assert "raise --limit" in await sites.command(main, f"{line} 8bit --dry-run")
    await sites.command(main, f"{line} 8bit")
    assert "prod cannot keep its interval" in await sites.command(main, "status --check", 1)
    await until(lambda: metrics.LOAD.values.get(("prod", "dr"), 0) > 1, every=0.05)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(sites.round, main, vm, "its protection at that site has changed")
        await until(lambda: sites.dr_2.copies.holder.receiving(sites.dr.sites.pairing("main").id))
        await until(lambda: any(one.sending_for for one in progress(sites.main_2)))
        await sites.command(main, f"{line} 1Gbit")
    await sites.round(main, vm)


async def refusals(sites, vm):
    main, dr = sites.main, sites.dr
    kept = await dr.copies.copies.rounds(sites.key(vm))
    await dr.copies.copies.lock(sites.key(vm), "it is being promoted")
    await sites.round(main, vm, "locked: it is being promoted")
    await dr.copies.copies.unlock(sites.key(vm))

    async def grant(size_bytes):
        await dr.call("PATCH", "sites/main", storage_bytes=size_bytes)
        await until(lambda: sites.dr_2.sites.pairing("main").grants.storage_bytes == size_bytes)

    await grant(MIB)
    await sites.round(main, vm, "storage limit at the receiving site is reached")
    for node, kind in ((main, "sent"), (dr, "held")):
        await sites.shown(node, kind, lambda one: "storage limit" in one["why"])
    assert (await dr.copies.copies.rounds(sites.key(vm)))[0] == kept[0]
    await grant(GRANTS["storage_bytes"])

    own = await create(dr.parts, "own", start=False)
    with pytest.raises(VmError, match="runs a VM with the same id"):
        await offer(main, own)
    peers = main.sites.peers("dr")
    async with await peers.open_stream(dr.id, messages.ROUND_SERVICE) as stream:
        await stream.send_all(own.id.encode())
        with pytest.raises(VmError, match="the copy does not exist"):
            await main.protection.rounds.send(stream, vm.id, "unoffered")


async def offer(node, vm):
    peers = node.sites.peers("dr")
    return await messages.OFFER.call(peers, ANY_NODE, offer_of(vm, DEFAULT_POLICY, 0))


async def migrating(sites, vm):
    old, new = sites.main, sites.main_2
    await ended(
        old.parts, await old.parts.migration.migrate(MigrateVm(vm="web", to="main-2"), "test")
    )
    await until(lambda: [one.node for one in progress(old)] == [new.id], every=0.05)
    before = await written(new, 0)
    assert (await sites.round(new, vm)).sent_bytes < MIB
    assert await sites.last_write(sites.dr_2, vm) >= before
    with pytest.raises(VmError, match="a later owner of the VM has sent a round"):
        await offer(old, vm)


def progress(node):
    return node.parts.context.cluster.view(PROGRESS).values()


async def losing_the_holder(sites, vm, pool):
    await ended(
        sites.main_2.parts,
        await sites.main_2.parts.commands.stop(StopVm(vm="web", force=True), "test"),
    )
    await sites.dr_2.stop()
    await sites.shown(sites.dr, "held", lambda one: "holder dr-2 is unreachable" in one["why"])
    await until(lambda: sites.dr_2.id not in sites.main_2.sites.peers("dr").round_trips())
    await sites.round(sites.main_2, vm, "its holder dr-2 is unreachable")
    assert "--yes" in await sites.command(sites.dr, "discard web", 1)
    await sites.command(sites.dr, "discard web --yes")
    assert (await sites.round(sites.main_2, vm)).holder_name == "dr-1"
    assert [*pool.glob(f"site-copies/*/*/{vm.id}")]

    await sites.dr.stop()
    with patch.object(routes, "WAIT_SECONDS", 0.1):
        await sites.round(sites.main_2, vm, "site dr is unreachable")
    await sites.shown(sites.main, "sent", lambda one: "site dr is unreachable" in one["why"])
    await sites.dr.start()
    await sites.load(sites.dr)
    await sites.dr_2.start()
    await until(partial(sites.main_2.reaches, "dr"), every=0.05)
    assert (await sites.round(sites.main_2, vm)).sent_bytes < MIB
    await until(lambda: not [*pool.glob(f"site-copies/*/*/{vm.id}")], every=0.05)


async def ending(sites, vm):
    main, dr = sites.main_2, sites.dr
    assert "stopped copying web" in await sites.command(main, "unprotect --tag prod --from dr")
    held = await sites.shown(dr, "held", lambda one: one["state"] == "ended" and one["rounds"])
    assert held["expires_at"] > time.time()
    await until(lambda: not progress(main), every=0.05)

    await sites.command(main, "protect web --to dr --every 1h --keep 0")
    await sites.shown(main, "sent", lambda one: one["state"] == "ok")
    await sites.shown(dr, "held", lambda one: one["state"] == "ok")
    await ended(main.parts, await main.parts.vms.delete(DeleteVm(vm="web"), "test"))
    await sites.shown(dr, "held", lambda one: one["state"] == "ended" and one["rounds"] >= 2)
    assert "removed protection web" in await sites.command(main, "unprotect web --from dr")

    await dr.call("PATCH", "sites/main", min_history_seconds=0)
    await until(lambda: not dr.parts.context.cluster.view(COPIES), every=0.05)
    assert not [*dr.parts.pools.get("local").path.glob(f"site-copies/*/*/{vm.id}")]
