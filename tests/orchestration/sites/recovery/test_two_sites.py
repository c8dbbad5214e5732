"""Two sites of whole nodes: VMs are tested, switched, promoted and brought back."""

from __future__ import annotations

import shlex
import sys
import time
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
import trio

from guest.build import APPEND, build
from novacron.errors import NovaCronError
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.frame.requests import Execute
from novacron.orchestration.networks.records import NETWORKS, NICS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies.directory import offer_of
from novacron.orchestration.sites.copies.messages import OFFER
from novacron.orchestration.sites.copies.records import COPIES, Policy
from novacron.orchestration.sites.pairing.errors import SiteUnreachableError
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE
from novacron.orchestration.sites.protection import sender
from novacron.orchestration.sites.protection.component import SiteProtection
from novacron.orchestration.sites.protection.delivery import Delivery
from novacron.orchestration.sites.protection.records import PROTECTIONS
from novacron.orchestration.sites.protection.sender import SENT
from novacron.orchestration.sites.recovery import core, hearing, messages, standby, switches
from novacron.orchestration.sites.recovery.component import SiteRecovery
from novacron.orchestration.sites.recovery.core import Claim
from novacron.orchestration.sites.recovery.inspection import TrialStep
from novacron.orchestration.sites.recovery.steps import NodeSteps, Parent
from novacron.orchestration.sites.recovery.verification import DAMAGED
from novacron.orchestration.sites.rounds.sender import RoundSender
from novacron.orchestration.vms.component import Vms
from novacron.units import MIB
from novacron.vm.devices import state_files
from novacron.vm.errors import VmUnavailableError
from novacron.vm.networks.host_service import NetworkService
from tests.api.nodes import Node
from tests.host import manual
from tests.orchestration.sites.paired import GENEROUS, paired_sites
from tests.vm.launching import end_processes
from tests.waiting import until

pytestmark = pytest.mark.slow

RUNBOOK = manual.sections(page="docs/runbook/site-lost.md")
GRANTS = GENEROUS | {"projects": ["default"], "networks": ["user", "dr-backend"]}
SETTINGS = {"vm.memory_overcommit": 10.0, "orchestration.restart_delay": 0.05}
TINY = {"memory_bytes": 64 * MIB, "disk_bytes": MIB}
BY_FORCE = {"force": True, "timeout_seconds": 0.1}
"""For a VM whose firmware finds nothing to boot."""


@asynccontextmanager
async def sites(root, **sizes):
    async with paired_sites(root, grants=GRANTS, settings=SETTINGS, **sizes) as (main, dr):
        untouched = NetworkService._request

        async def with_vxlan(service, request):
            response, descriptors = await untouched(service, request)
            return response | {"vxlan": True} if "bridges" in response else response, descriptors

        try:
            with patch.object(NetworkService, "_request", with_vxlan):
                yield main, dr
        finally:
            for node in (*main, *dr):
                end_processes(node.directory)


def host(node):
    return node.real[Orchestration].host


def view(node, collection):
    return node.real[Orchestration].context.cluster.view(collection)


def vm_of(node, name):
    return next(iter(host(node).inventory.vms_named(name)), None)


def runs(node, name):
    return (vm := vm_of(node, name)) is not None and host(node).power.state(vm.id).has_qemu


def has_left(node, *names):
    """The catalog follows a moment after the node, and until then the VM cannot come back."""
    listed = {one.vm().name for one in view(node, VMS).values()}
    return not any(name in listed or vm_of(node, name) for name in names)


async def grant(nodes, **grants):
    """Any of the nodes may hold the copy, and judges by its own replica of the pairing."""
    await nodes[0].call("PATCH", "sites/main", **grants)

    def has_heard(node):
        return grants.items() <= node.sites.pairing("main").grants.model_dump(mode="json").items()

    await until(lambda: all(map(has_heard, nodes)))


def trash(node):
    return node.real[Vms].loaded.trash_store.entries()


async def begin(node, path, method="POST", **body):
    return (await node.call(method, path, **body))["task"]["id"]


async def task(node, path, method="POST", **body):
    return await host(node).tasks.wait_ended(await begin(node, path, method, **body))


async def done(node, path, method="POST", **body):
    ended = await task(node, path, method, **body)
    assert ended.state == "done", ended.error
    assert not ended.result.get("failed"), ended.result
    return ended.result


async def send_round(node, site, name):
    sender = (await node.real[SiteProtection].use()).sender
    return await sender.run_round(node.sites.pairing(site).id, vm_of(node, name).id)


def sent_bytes():
    """Of all rounds in both directions, also the scheduled ones."""
    return sum(SENT.values.values())


async def protect(node, *names, **options):
    await node.call("POST", "site-protections", site="dr", tags=["prod"], **options)
    for name in names:
        await send_round(node, "dr", name)


async def shell(node, text):
    guest = host(node).power.state(vm_of(node, "db").id).guest
    while not await guest.agent.ping():
        await trio.sleep(0.1)
    request = Execute(vm=guest.id, command=("sh", "-c", text))
    ran = await node.real[Vms].loaded.access.execute(request)
    assert ran["exit_code"] == 0, ran
    return ran["stdout"]


async def replace_word(node, word):
    """Write *word* to the guest's disk, and return the one that was there."""
    write = f"printf '%-8s' {word} | dd of=/dev/vda conv=fsync 2>/dev/null"
    return (await shell(node, f"head -c 8 /dev/vda; {write}")).strip("\0 ")


async def first_bytes(node, vm):
    path = host(node).pools.get("local").path / vm.disks[0].file
    command = ["qemu-io", "-rU", "-c", "read -v 0 8", path]
    return (await trio.run_process(command, capture_stdout=True)).stdout


async def follow(node, heading, line=0):
    """Run a command of the runbook as it is printed, and return its output."""
    words = shlex.split(RUNBOOK[heading][line].removeprefix("sudo novacron "))
    token = node.security.tokens.admin_path
    connection = ["--address", node.real.addresses["rest"], "--token-file", str(token)]
    command = [sys.executable, "-m", "novacron", *words, *connection]
    ran = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout.decode()


async def create_vms(main):
    """db has a guest; web is stopped, and has all that a spec can carry."""
    for name, path in zip(
        ("kernel", "initrd"), await trio.to_thread.run_sync(build, print), strict=True
    ):
        async with Node(main.real).client() as client:
            content = await trio.Path(path).read_bytes()
            sent = await client.put(f"/images/upload?name={name}&kind=boot", content=content)
        await host(main).tasks.wait_ended(sent.json()["task"]["id"])
    guest = {"kernel": "kernel", "initrd": "initrd", "append": APPEND, "memory_bytes": 256 * MIB}
    guest["vmgenid"] = True
    await done(main, "vms", name="db", tags=["prod"], disk_bytes=16 * MIB, start=False, **guest)
    await done(main, "vms/db/nics/user", "DELETE")
    await done(main, "vms/db/start")
    await main.call("POST", "networks", name="backend", subnets=["10.20.0.0/24"], encryption="off")
    nics = [{"network": "backend", "ips": ["10.20.0.5"]}, {"network": "user"}]
    devices = {"firmware": "uefi", "tpm": True, "nics": nics, "host_loopback": True}
    devices["vmgenid"] = True
    await done(main, "vms", name="web", tags=["prod"], after=["db"], start=False, **TINY, **devices)
    await main.call("PATCH", "vms/web/firewall", inbound="deny")
    web, pools = vm_of(main, "web"), host(main).pools
    state = await state_files.read_all(pools, web, {})
    state = {name: name.encode() + content[len(name) :] for name, content in state.items()}
    await state_files.write_all(pools, web, state)
    return web, state


async def test_vms_are_switched_and_promoted_and_come_back(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        web, state = await create_vms(main)
        await replace_word(main, "first")
        await shell(main, "dd if=/dev/urandom of=/dev/vda bs=1M seek=1 count=4 conv=fsync")
        # Reversed, the pool map names a pool that main has not granted.
        maps = {"network_map": {"backend": "dr-backend"}, "pool_map": {"fast": "local"}}
        await protect(main, "db", "web", every_seconds=3600, **maps)

        first_copies = sent_bytes()
        assert first_copies > 4 * MIB
        db, hypervisor = vm_of(main, "db"), host(dr).hypervisor
        with patch.object(hypervisor, "start", wraps=hypervisor.start) as started:
            [tested] = (await done(dr, "site-copies/test", vms=["db"]))["vms"]
        assert tested["state"] == "passed"
        trial = started.call_args.args[0]
        assert trial.generation_id not in ("", db.generation_id)
        assert trial.uuid == db.id
        assert not host(dr).inventory.vms
        assert not list(host(dr).pools.get("local").vms.iterdir())

        # Nothing answers in web, so its test goes on until it is cancelled.
        id = await begin(dr, "site-copies/test", vms=["web"])
        await until(lambda: view(dr, NICS))
        await dr.call("POST", f"tasks/{id}/cancel")
        assert not (await host(dr).tasks.wait_ended(id)).rollback_error
        assert not view(dr, NETWORKS)

        await replace_word(main, "second")
        start, claims = host(dr).power.start, [VmUnavailableError("db is being claimed")]

        async def start_during_a_claim(vm, **options):
            if claims:
                raise claims.pop()
            return await start(vm, **options)

        with patch.object(host(dr).power, "start", start_during_a_claim):
            await done(main, "sites/dr/switch", tags=["prod"])
        assert not claims
        assert await replace_word(dr, "third") == "second"
        there = vm_of(dr, "web")
        assert (there.id, there.wanted, there.firewall) == (web.id, "stopped", web.firewall)
        assert [(nic.mac, nic.network, nic.ipv4, nic.host_loopback) for nic in there.nics] == [
            (web.nics[0].mac, "dr-backend", "10.20.0.5", False),
            (web.nics[1].mac, None, None, False),
        ]
        assert await state_files.read_all(host(dr).pools, there, {}) == state
        await until(lambda: has_left(main, "db", "web"))
        await send_round(dr, "main", "db")
        await send_round(dr, "main", "web")

        await done(dr, "sites/main/switch", all=True)
        assert await replace_word(main, "fourth") == "third"
        assert vm_of(main, "web").nics == web.nics
        await until(lambda: has_left(dr, "db", "web"))
        await send_round(main, "dr", "db")
        await send_round(main, "dr", "web")
        with patch.object(hearing, "PROBE_SECONDS", 0):  # A slow answer is one too.
            refusal = await task(dr, "site-copies/promote", all=True)
        assert "site main answers" in refusal.error["why"]

        await replace_word(main, "unsent")
        earlier_ids = "", db.generation_id, vm_of(main, "db").generation_id
        await main.stop()
        end_processes(main.directory)
        assert "would run" in await follow(dr, "Check the copies")
        assert not host(dr).inventory.vms
        assert "running" in await follow(dr, "Promote")
        assert await replace_word(dr, "fifth") == "fourth"
        assert vm_of(dr, "db").generation_id not in earlier_ids
        assert not vm_of(dr, "db").uuid

        await main.start()
        await until(lambda: has_left(main, "db", "web"))
        assert not any(state.launches for state in host(main).power._states.all().values())
        assert runs(dr, "db")
        entry = [one for one in trash(main) if one.vm_name == "db"][-1]
        assert entry.id[:8] in await follow(main, "When the site returns")
        await send_round(dr, "main", "db")
        await send_round(dr, "main", "web")
        assert "db" in await follow(dr, "When the site returns", 1)
        await follow(dr, "Come back")
        assert runs(main, "db")
        assert b"fifth" in await first_bytes(main, vm_of(main, "db"))

        assert sent_bytes() - first_copies < MIB

        restored = vm_of(main, (await done(main, f"trash/{entry.id}/restore"))["name"])
        assert b"unsent" in await first_bytes(main, restored)
        assert not restored.tags


def cut(*calls):
    """Make *calls* between the sites fail, as a cut link does."""

    async def fail(*arguments, **options):
        raise SiteUnreachableError("the link is cut")

    return [patch.object(call, "call", fail) for call in calls]


async def test_a_switch_that_fails_leaves_the_vm_at_one_site(tmp_path):
    async with sites(tmp_path, dr=2) as ([main], dr):

        def at_dr():
            return [node for node in dr if vm_of(node, "db")]

        async def stays(why, **options):
            failed = await task(main, "sites/dr/switch", vms=["db"], **options)
            assert why in str(failed.error)
            await until(lambda: runs(main, "db") and is_settled())
            assert not at_dr()

        def is_settled():
            records = view(main, PRIMARIES).values()
            return all(one.handover is None and one.start_after is None for one in records)

        await done(main, "vms", name="db", tags=["prod"], **TINY)
        await protect(main, "db", every_seconds=3600)
        first = host(main).power.state(vm_of(main, "db").id).guest

        await grant(dr, may_start=False)
        await stays("does not let this one start VMs")
        await grant(dr, may_start=True, networks=[])
        await stays("the network user is not granted")
        await grant(dr, networks=["user"])
        await stays("it is started again", timeout_seconds=0.1)
        assert not first.ended.is_set()
        await first.terminate()  # As cleanly as a guest that was only slow.
        await first.settled.wait()
        assert first.exited_cleanly
        await until(lambda: runs(main, "db"))

        async def hang(*arguments):
            reached.set()
            await trio.sleep_forever()

        reached = trio.Event()
        with patch.object(switches.Switches, "_offer", hang):
            id = await begin(main, "sites/dr/switch", vms=["db"], **BY_FORCE)
            await reached.wait()
        assert "is being switched" in (await task(main, "vms/db/start")).error["why"]
        await main.call("POST", f"tasks/{id}/cancel")
        await until(lambda: runs(main, "db") and is_settled())

        take, withdraw = cut(messages.TAKE, messages.WITHDRAW)
        with take, withdraw, patch.object(switches, "SILENCE_SECONDS", -1):
            failed = await task(main, "sites/dr/switch", vms=["db"], **BY_FORCE)
            assert "undecided" in failed.error["what"]
            assert "offered to site dr" in (await task(main, "vms/db/start")).error["why"]
        await until(lambda: runs(main, "db") and is_settled())

        with take, withdraw, patch.object(switches, "SILENCE_SECONDS", -1):
            await task(main, "sites/dr/switch", vms=["db"], **BY_FORCE)
            await done(main, "site-copies/promote", vms=["db"], force=True)
            assert runs(main, "db")

        # Both sites stop after dr has taken the VM, and before it has the VM's record.
        reached = trio.Event()

        async def hang_too(steps, *arguments):
            await pause(steps, *arguments)
            await trio.sleep_forever()

        pause = NodeSteps.pause
        with patch.multiple(NodeSteps, finish=hang, pause=hang_too):
            await begin(main, "sites/dr/switch", vms=["db"], **BY_FORCE)
            await reached.wait()
            for node in (main, *reversed(dr)):
                await node.stop()
        for node in (*dr, main):
            await node.start()
        await until(lambda: any(runs(node, "db") for node in dr) and not vm_of(main, "db"))
        assert len(at_dr()) == len(trash(main)) == 1
        assert not any(state.launches for state in host(main).power._states.all().values())
        assert [bool(copy.locked) for copy in view(dr[0], COPIES).values()] == [True]


async def test_rounds_resume_as_soon_as_the_other_site_answers_again(tmp_path, monkeypatch):
    monkeypatch.setattr(hearing, "ASK_INTERVAL_SECONDS", 0.05)
    async with sites(tmp_path) as ([main], [dr]):
        await done(main, "vms", name="db", tags=["prod"], start=False, **TINY)
        await main.call("PATCH", "sites/dr", storage_bytes=0)
        made = await main.call("POST", "site-protections", site="dr", vms=["db"], dry_run=True)
        assert "could not come back" in made["warnings"][-1]
        progress = (await main.real[SiteProtection].use()).sender.progress
        listener = (await main.real[SiteRecovery].use()).hearing
        ask, offer = cut(messages.ASK, OFFER)
        with ask, offer, patch.multiple(sender, RETRY_SECONDS=86400, MAX_RETRY_SECONDS=86400):
            await protect(main, every_seconds=3600)
            await until(lambda: listener._silent and any(one.error for one in progress().values()))
        await until(lambda: any(copy.rounds for copy in view(dr, COPIES).values()))


async def test_a_promotion_is_planned_with_another_address_if_its_own_is_taken(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        for node, vm, network in ((main, "db", "backend"), (dr, "own", "dr-backend")):
            subnet = {"subnets": ["10.20.0.0/24"], "encryption": "off"}
            await node.call("POST", "networks", name=network, **subnet)
            nics = [{"network": network, "ips": ["10.20.0.5"]}]
            await done(node, "vms", name=vm, tags=["prod"], nics=nics, start=False, **TINY)
        await protect(main, "db", every_seconds=3600, network_map={"backend": "dr-backend"})
        [planned] = (await done(dr, "site-copies/promote", all=True, dry_run=True))["vms"]
        assert [*planned["notes"]] == [
            "it gets another address: the address 10.20.0.5 is in use by own"
        ]


async def test_damage_in_a_copy_is_reported_by_a_promotion_and_a_test(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await done(main, "vms", name="db", tags=["prod"], start=False, **TINY)
        disk = host(main).pools.get("local").path / vm_of(main, "db").disks[0].file
        await trio.run_process(["qemu-io", "-c", "write -q 0 128k", disk])
        await protect(main, "db", every_seconds=3600)
        [base] = host(dr).pools.get("local").path.glob("site-copies/**/1.base")
        before = sum(DAMAGED.values.values())

        def damage(offset):
            """In place: the holder would take a base that is rewritten for one that is cut off."""
            with base.open("r+b") as file:
                file.seek(offset)
                file.write(b"rot")

        damage(base.stat().st_size - 3)
        [tested] = (await task(dr, "site-copies/test", vms=["db"])).result["vms"]
        assert (tested["state"], "is damaged" in tested["why"]) == ("failed", True)

        await send_round(main, "dr", "db")
        # In another cluster, of which nothing knows yet.
        damage(65536)
        await done(dr, "site-copies/promote", all=True, force=True)
        await until(lambda: sum(DAMAGED.values.values()) > before)


async def test_a_promotion_goes_back_in_time_and_stops_a_site_that_is_alive(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await done(main, "vms", name="db", tags=["prod"], restart="always", **TINY)
        await done(dr, "vms", name="own", **TINY)
        await protect(main, "db", every_seconds=3600)
        before_attack, old = time.time(), host(main).power.state(vm_of(main, "db").id).guest
        await until(lambda: not host(main).tasks.unfinished())
        await main.call("PATCH", "vms/db", description="encrypted")
        await send_round(main, "dr", "db")

        # An offer changes neither which VMs an earlier time selects, nor their maps.
        policy = Policy(every_seconds=60, keep_seconds=86400, network_map={"user": "other"})
        offer = offer_of(vm_of(main, "db"), policy, 0).model_copy(update={"tags": ()})
        await OFFER.call(peers := main.sites.peers("dr"), ANY_NODE, offer)
        await done(dr, "site-copies/promote", tags=["prod"], at=before_attack, dry_run=True)

        with pytest.raises(NovaCronError, match="ten years"):
            await OFFER.call(peers, ANY_NODE, offer.model_copy(update={"generation": 2**52 - 1}))
        last = Claim(generation=2**52, token="a", is_yours=True)
        with pytest.raises(NovaCronError, match="ten years"):
            await messages.WITHDRAW.call(
                peers, ANY_NODE, messages.Withdrawal(id=offer.vm_id, offer=last)
            )

        too_early = await task(dr, "site-copies/promote", all=True, at=1.0, force=True)
        assert "no round up to that time" in too_early.result["failed"][0]
        assert not any(copy.locked for copy in view(dr, COPIES).values())
        result = await done(dr, "site-copies/promote", all=True, at=before_attack, force=True)
        assert "novacron site protect db --to main" in result["notes"][-1]
        assert not view(dr, PROTECTIONS)
        assert runs(dr, "db")
        assert vm_of(dr, "db").description == ""
        await until(lambda: not vm_of(main, "db"))
        assert old.ended.is_set()
        [again] = (await done(dr, "site-copies/promote", all=True))["vms"]
        assert again["state"] == "skipped"

        # A site has no say about a VM that it gets no copies of.
        listener, own = (await dr.real[SiteRecovery].use()).hearing, vm_of(dr, "own")
        claim = Claim(generation=int(time.time() + 3600) * 1000, token="a", is_yours=False)
        assert await listener.hear(dr.sites.pairing("main").id, own.id, claim) is None
        assert runs(dr, "own")
        assert (await listener.hear(dr.sites.pairing("main").id, offer.vm_id, claim)).is_here

        async def promote_again():
            await done(dr, "vms/db/stop", force=True)
            await done(dr, "vms/db", "DELETE")
            await until(lambda: offer.vm_id not in view(dr, VMS))
            await done(dr, "site-copies/promote", tags=["prod"], at=before_attack)
            assert runs(dr, "db")

        await promote_again()  # main answers, but has nothing to lose any more.
        await dr.call("POST", "sites/main/revoke")  # as the runbook says after an attack
        await promote_again()


async def test_a_switch_copes_with_what_changes_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(sender, "ROUNDS_AT_ONCE", 1)
    monkeypatch.setattr(standby, "RENEW_SECONDS", 0.05)
    async with sites(tmp_path) as ([main], [dr]):
        for name in ("db", "web", "slow"):
            tags = [] if name == "slow" else ["prod"]
            await done(main, "vms", name=name, tags=tags, start=False, **TINY)

        # A protection whose round never ends does not hold up another.
        send, is_sending = Delivery.send, trio.Event()

        async def send_slowly(delivery, protection, vm, *rest):
            if vm.name == "slow":
                is_sending.set()
                await trio.sleep_forever()
            return await send(delivery, protection, vm, *rest)

        monkeypatch.setattr(Delivery, "send", send_slowly)
        await main.call("POST", "site-protections", site="dr", vms=["slow"])
        await is_sending.wait()
        await protect(main, every_seconds=3600)
        await until(lambda: sum(bool(one.rounds) for one in view(dr, COPIES).values()) == 2)

        # The quota has room for each VM, but not for both.
        await dr.call("PATCH", "projects/default", vms=1)
        plan = await task(main, "sites/dr/switch", tags=["prod"], dry_run=True)
        assert len(plan.result["failed"]) == 1
        await dr.call("PATCH", "projects/default", vms=2)
        begin_handover = switches.Switches._begin

        async def lower_quota(*arguments):
            await dr.call("PATCH", "projects/default", vms=1)
            await begin_handover(*arguments)

        async def cancel_test(steps, parent):
            cancelled.add(parent.task)

        cancelled = set()
        drills = [
            TrialStep(
                vm="v",
                name="v",
                parent=Parent(node="n", task=site),
                key=f"{pairing}/v",
                round="r",
                networks={},
                timeout_seconds=1,
            )
            for site, pairing in (("main", dr.sites.pairing("main").id), ("third", "third"))
        ]
        with (
            patch.object(switches.Switches, "_begin", lower_quota),
            patch.multiple(NodeSteps, active=lambda *_: drills, cancel_test=cancel_test),
        ):
            assert (await task(main, "sites/dr/switch", tags=["prod"])).state == "failed"
        assert not host(dr).inventory.vms
        assert cancelled == {"main"}
        await dr.call("PATCH", "projects/default", vms=2)

        send_rounds, finish, seed = (
            switches.Switches._send_rounds,
            NodeSteps.finish,
            RoundSender.seed,
        )
        last_rounds, lost, renewed = {}, [], []

        async def interfere(self, switch, title):
            rounds = await send_rounds(self, switch, title)
            if title == "sending the changes":
                await done(main, "vms/db/start")
            else:
                last_rounds.update(rounds)
                assert (await send_round(main, "dr", "db")).round not in rounds.values()
            return rounds

        async def lose_first_release(steps, running):
            if not lost:
                lost.append(running)
                raise SiteUnreachableError("the holder restarts")
            return await finish(steps, running)

        async def seed_slowly(rounds, id, *rest, **options):
            now = time.time()
            await until(lambda: view(main, PRIMARIES)[id].seed_until > now + core.SEED_SECONDS)
            renewed.append(id)
            await seed(rounds, id, *rest, **options)

        monkeypatch.setattr(switches.Switches, "_send_rounds", interfere)
        monkeypatch.setattr(NodeSteps, "finish", lose_first_release)
        monkeypatch.setattr(RoundSender, "seed", seed_slowly)
        await done(main, "sites/dr/switch", tags=["prod"], **BY_FORCE)
        assert runs(dr, "db")
        assert vm_of(dr, "web").wanted == "stopped"
        assert {id: one.round for id, one in view(dr, PRIMARIES).items()} == last_rounds
        await until(lambda: len(host(main).inventory.vms) == 1)
        assert set(renewed) == last_rounds.keys()
        for record in view(main, PRIMARIES).values():
            assert (record.seed_until, record.former["pairing"]) == (0, record.pairing)
