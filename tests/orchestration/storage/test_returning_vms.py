"""A deleted VM that leaves the trash gets all that it had, and the command names what it cannot."""

import pytest

from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.tasks.trash_notes import describe_undo
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish, Vm
from tests.orchestration.networks.reserving import add_network, add_vm, nodes
from tests.orchestration.qemu_host import create, do, ended, until
from tests.orchestration.storage.test_trash import bring_back
from tests.vm_names import vm_named

PORT = Publish(host_port=18080, guest_port=80)
PROMISES = {
    "autostart": "always",
    "on_node_loss": "restart",
    "replicate_seconds": 300,
    "firewall": Firewall(inbound="deny", closed_ports=("tcp:80",)),
}


async def promised_db(parts):
    db = await create(parts, "db", start=False)
    nics = (db.nics[0].model_copy(update={"publish": (PORT,)}),)
    return await parts.inventory.update(db.id, nics=nics, **PROMISES)


async def to_trash(parts, name):
    [entry] = (await do(parts, parts.vms.delete, DeleteVm(vm=name, trash=True)))["trash"]
    return entry


async def referrer(parts, db):
    rules = (FirewallRule(peer_vm=db.id, peer_vm_name="db"),)
    named = {"after": ("db",), "away_from": ("db",), "related_ids": {"db": db.id}}
    web = Vm(name="web", memory_bytes=2**26, firewall=Firewall(rules=rules), **named)
    return await parts.inventory.save(web)


def references(parts):
    web = vm_named(parts.inventory, "web")
    return web.after, web.away_from, web.firewall.rules[0].peer_vm


async def test_the_printed_undo_returns_the_vm_and_what_named_it(host):
    async with host.running() as parts:
        db = await promised_db(parts)
        await referrer(parts, db)
        entry = await to_trash(parts, "db")
        assert describe_undo(entry).endswith(f"restore {entry['id'][:8]} --name db`")
        assert references(parts) == ((), ("db",), db.id)
    async with host.running() as parts:
        assert "warning" not in await bring_back(parts, entry, "db")
        back = vm_named(parts.inventory, "db")
        assert (back.id != db.id, back.wanted, back.nics) == (True, "stopped", db.nics)
        assert {name: getattr(back, name) for name in PROMISES} == PROMISES
        assert references(parts) == (("db",), ("db",), back.id)

        result = await bring_back(parts, await to_trash(parts, "db"))
        name = result["name"]
        assert f"`novacron vm rename {name} db`" in result["warning"]
        assert references(parts) == ((name,), (name,), result["id"])

        entry = await to_trash(parts, name)
        await parts.vms.edit(EditVm(vm="web", after=()))
        await bring_back(parts, entry, "db")
        assert references(parts)[:2] == ((), ("db",))


async def test_an_import_in_place_of_a_deleted_vm_is_named_by_others_but_a_copy_is_not(host):
    async with host.running() as parts:
        db = await create(parts, "db", start=False)
        await referrer(parts, db)
        archive = [chunk async for chunk in parts.exports.send(db.id, "test")]
        await do(parts, parts.vms.delete, DeleteVm(vm="db"))

        async def import_as(name):
            async def chunks():
                yield b"".join(archive)

            await ended(parts, await parts.imports.receive(name, 0, "test", chunks()))
            return references(parts)

        assert await import_as("drill") == ((), ("db",), db.id)
        assert await import_as("") == (("db",), ("db",), vm_named(parts.inventory, "db").id)


async def test_what_was_taken_meanwhile_is_named(host):
    async with host.running() as parts:
        db = await promised_db(parts)
        entry = await to_trash(parts, "db")
        nic = Nic(mac=db.nics[0].mac, publish=(PORT,))
        await parts.inventory.save(Vm(name="db", memory_bytes=2**26, nics=(nic,)))
        result = await bring_back(parts, entry)
        [new] = parts.inventory.get(result["id"]).nics
        assert (new.mac != nic.mac, new.publish) == (True, ())
        assert result["warning"].split("; ") == [
            f"MAC address {nic.mac} is in use, so the NIC has {new.mac}",
            "port 127.0.0.1:18080 is in use by db, so it is no longer published",
            "its former name db is taken",
        ]


async def test_a_leftover_beside_its_original_is_a_copy_even_once_that_is_deleted(host):
    async with host.running() as parts:
        db = await promised_db(parts)
        await referrer(parts, db)
        [entry] = await parts.trash_store.add_vm(db, "fail-over")
        result = await bring_back(parts, entry.summary(), "old")
        old = vm_named(parts.inventory, "old")
        assert (old.autostart, old.on_node_loss, old.replicate_seconds) == ("last", "wait", 0)
        assert (old.nics[0].mac != db.nics[0].mac, old.nics[0].publish) == (True, ())
        assert result["warning"] == (
            "the original still exists as db, so old is a copy without its MAC addresses, "
            "its published ports (127.0.0.1:18080), fail-over, its replica, autostart"
        )
        await do(parts, parts.vms.delete, DeleteVm(vm="db"))
        await (await parts.context.hooks.vm_history.use()).follow_to(old)
        assert references(parts) == ((), ("db",), db.id)
        await parts.vms.edit(EditVm(vm="old", name="db"))
        await until(lambda: references(parts) == (("db",), ("db",), old.id), "the new references")


async def test_a_copy_from_an_earlier_fail_over_does_not_spoil_the_undo(host):
    async with host.running() as parts:
        db = await promised_db(parts)
        await referrer(parts, db)
        history = {"instance_id": db.id, "ancestors": {db.id: 1.0}, "copied_from": db.id}
        await parts.inventory.save(Vm(name="old", memory_bytes=2**26, **history))
        assert "warning" not in await bring_back(parts, await to_trash(parts, "db"), "db")
        back = vm_named(parts.inventory, "db")
        assert {name: getattr(back, name) for name in PROMISES} == PROMISES
        assert (back.nics, references(parts)) == (db.nics, (("db",), ("db",), back.id))


@pytest.mark.slow
async def test_rules_on_other_nodes_follow_and_a_preview_names_what_is_reserved(
    new_data_directory, tmp_path
):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a)
        db = await add_vm(a, "db", "10.20.0.5")
        web = await add_vm(b, "web")
        rules = (FirewallRule(peer_vm=db.id, peer_vm_name="db"),)
        await b.parts.inventory.update(web.id, firewall=Firewall(rules=rules))
        await bring_back(a.parts, await to_trash(a.parts, "db"), "db")
        back = vm_named(a.parts.inventory, "db")
        assert back.nics == db.nics
        await until(lambda: references(b.parts)[2] == back.id, "the rule's new peer")

        entry = await to_trash(a.parts, "db")
        await add_vm(a, "cache", "10.20.0.5")
        found = a.parts.trash_store.find(entry["id"])
        preview = await a.parts.trash.revival.preview(found, "new", "db")
        assert preview.taken == ["address 10.20.0.5 is in use by cache, so db does not get it"]
        assert "10.20.0.5 is not available" in (await bring_back(a.parts, entry, "db"))["warning"]

        entry = await to_trash(a.parts, "db")
        a.service.lacks_quorum = True
        assert "this node has no quorum" in (await bring_back(a.parts, entry, "db"))["warning"]


async def test_on_a_single_node_a_vm_comes_back_with_the_present_names_of_others(host):
    async with host.running() as parts:
        await create(parts, "db", start=False)
        web = await create(parts, "web", start=False, after=("db",))
        await parts.vms.edit(EditVm(vm=web.id, near=("db",)))
        entry = await to_trash(parts, "web")
        await parts.vms.edit(EditVm(vm="db", name="sql"))
        await bring_back(parts, entry, "web")
        await until(lambda: vm_named(parts.inventory, "web").after == ("sql",))

        await do(parts, parts.vms.delete, DeleteVm(vm="sql"))
        later = await create(parts, "sql", start=False)
        await until(lambda: vm_named(parts.inventory, "web").related_ids == {"sql": later.id})
