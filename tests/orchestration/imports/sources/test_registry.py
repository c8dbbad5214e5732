"""Adding, changing and removing sources, and where their credentials may appear."""

import json

import pytest
import trio

from bench.lab.source_host import PASSWORD
from novacron.security import Role
from novacron.vm.sources import keys
from tests.orchestration.imports.sources.admins import ROWS, admin_at, define

pytestmark = pytest.mark.root("runs libvirtd and sshd in namespaces")


def where(old):
    return {"address": f"root@{old.link.host}:{old.link.port}"}


async def test_a_generated_key_works_once_the_source_has_authorized_it(root, old):
    async with admin_at(root) as admin:
        shown = await admin("source.scan", **where(old))
        assert shown["host_key"] == old.host_key
        new = {"name": "Old", "kind": "libvirt", **where(old)}
        other = keys.fingerprint(keys.public_key(keys.generate_key()))
        await admin.refused("source.add", "vm.source_login", host_key=other, **new)
        assert await admin("source.list") == {"sources": []}
        added = await admin("source.add", host_key=shown["fingerprint"], **new)
        assert (added["name"], added["login"]) == ("old", None)
        assert not (await admin("source.read", check=True))["login"]["works"]
        old.authorize(added["public_key"])
        assert (await admin("source.read", check=True))["login"]["works"]
        await admin.refused("source.add", "vm.conflict", host_key=old.host_key, **new)


async def test_a_change_that_cannot_log_in_or_is_stale_changes_nothing(root, old):
    async with admin_at(root, old) as admin:
        before = await admin.send("source.read")
        await admin.refused("source.edit", "vm.source_login", private_key=keys.generate_key())
        await admin.refused("source.edit", "vm.invalid", private_key="no key")
        await admin.refused("source.edit", "vm.invalid", address="-oProxyCommand=true")
        assert await admin("source.read") == before.json()
        tag = {"if-match": before.headers["etag"]}
        assert (await admin("source.edit", headers=tag, password=PASSWORD))["public_key"] == ""
        await admin.refused("source.edit", "api.stale_etag", headers=tag, generate_key=True)
        await admin.refused("source.remove", "api.stale_etag", headers=tag)
        assert await admin("source.remove") == {"deleted": "old"}
        assert '"missing": "source"' in await admin.refused("source.read", "vm.not_found")


async def test_credentials_are_in_no_file_and_survive_a_new_master_key(root, old, tmp_path):
    define(old, tmp_path, "shop")
    secrets = [old.private_key.splitlines()[3].encode(), PASSWORD[:13].encode()]
    async with admin_at(root, old, {"system.log_file": True}) as admin:
        await admin("source.edit", private_key=old.private_key, password=PASSWORD)
        await admin.imported("shop")
        shown = [await admin(name) for name in ("source.list", "task.list", "audit.list")]
        audit = {
            one["action"]: one
            for one in shown[-1]["records"]
            if one["details"].get("task") or one["action"] != "source.import"
        }
        assert audit["source.import"]["details"]["vms"] == ["shop"]
        assert keys.fingerprint(old.host_key) in json.dumps(shown[-1])
        assert not [one for one in secrets if one in json.dumps(shown).encode()]
        keyring = admin.node.security.keyring
        await trio.to_thread.run_sync(keyring.rotate)
        await trio.to_thread.run_sync(keyring.rotate_master, None)
    for path in filter(lambda path: path.is_file(), root.rglob("*")):
        assert not [one for one in secrets if one in path.read_bytes()], path
    async with admin_at(root) as admin:
        assert (await admin("source.read", check=True))["login"]["works"]


async def test_only_administrators_use_sources(root, old):
    async with admin_at(root, old) as admin:
        operator = {"authorization": f"Bearer {await admin.node.token(Role.OPERATOR)}"}
        for name in (name for name in ROWS if name.startswith("source.")):
            assert (await admin.send(name, headers=operator)).status_code == 403, name
