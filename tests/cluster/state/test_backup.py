"""A backup of the cluster's records: what a restore puts back, and what it never does."""

from __future__ import annotations

import base64
import os
from pathlib import Path

import pytest

from novacron.api.operations.record_kinds import record_kinds
from novacron.cluster.state import backup, backup_file
from novacron.cluster.state.backup_file import Backup
from novacron.cluster.state.errors import (
    BackupInvalidError,
    StateUnavailableError,
    VoterRequiredError,
)
from novacron.cluster.state.service import ClusterStateService
from novacron.cluster.state.store import STARTED_OVER_KEY
from novacron.cluster.tokens.state_tokens import TokenRecord
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.security import Role
from tests.cluster.state.nodes import state_nodes
from tests.waiting import until


def token(revoked: float | None = None) -> bytes:
    fields = {"name": "ci", "resources": (), "created": 1, "created_by": "", "expires": None}
    record = TokenRecord(role=Role.VIEWER, hash="0" * 64, revoked=revoked, **fields)
    return record.model_dump_json().encode()


def vm(node: str, missing: bool = False) -> bytes:
    record = VmRecord(name="db", node=node, node_name=node, spec={}, missing=missing)
    return record.model_dump_json().encode()


SAVED = {
    "c/vms/gone": vm("a", missing=True),
    "c/vms/moved": vm("a"),
    "c/image-uses/large": os.urandom(3000),
    "c/trust/revocations/1f": b"{}",
    "c/trust/join-tokens/used": b"{}",
    "c/trust/api-tokens/purged": token(),
    "c/trust/api-tokens/revoked": token(),
    "c/trust/api-tokens/missed": token(revoked=1),
    "vm/owner/gone": b"a",
    "beat/a": b"1",
}
SINCE = {
    "c/vms/moved": vm("b"),
    "c/trust/api-tokens/revoked": token(revoked=2),
    "c/trust/api-tokens/missed": token(),
}


async def download(service: ClusterStateService) -> bytes:
    part = await service.backups.download("", 0, record_kinds())
    data = base64.b64decode(part["data"])
    while len(data) < part["size_bytes"]:
        part = await service.backups.download(part["id"], len(data), record_kinds())
        data += base64.b64decode(part["data"])
    return data


async def restore(
    service: ClusterStateService, data: bytes, *, dry_run: bool = False, with_tokens: bool = False
):
    id = service.backups.upload("", 0, data[:100])
    service.backups.upload(id, 100, data[100:])
    return await service.backups.restore(
        id, record_kinds(), dry_run=dry_run, with_tokens=with_tokens
    )


async def content(service: ClusterStateService) -> dict[str, bytes]:
    entries = (await service.store.list("")).entries
    return {entry.key: entry.value for entry in entries if entry.key in SAVED}


@pytest.mark.slow
@pytest.mark.parametrize("voters", [1, 3], ids=["file", "etcd"])
async def test_a_restore_adds_missing_records_in_a_new_epoch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, voters: int
) -> None:
    monkeypatch.setattr(backup, "CHUNK_BYTES", 1000)
    async with state_nodes(tmp_path, 2, voters=voters) as nodes:
        voter, other = (node.service for node in nodes)
        await until(lambda: (k := other.voter_list.current) and (voters == 1 or k.copies))
        for key, value in SAVED.items():
            await voter.store.put(key, value)
        data = await download(other)
        for key in SAVED:
            before = await (
                voter.store.put(key, SINCE[key]) if key in SINCE else voter.store.delete(key)
            )
        with pytest.raises(VoterRequiredError):
            await restore(other, data)
        plan = await restore(voter, data, dry_run=True)
        assert plan["restored"] == {"vms": 1, "image-uses": 1, "revocations": 1, "api-tokens": 1}
        assert [one["text"] for one in plan["revived"]] == [
            "the revocation of API token ci, which is valid now",
            "the record of VM db on a",
        ]
        assert await content(voter) == SINCE

        reloads: list[None] = []
        other.collections.subscribe_reload(lambda: reloads.append(None))
        await restore(voter, data, with_tokens=True)
        kept = ("c/image-uses/large", "c/trust/revocations/1f", "c/trust/api-tokens/missed")
        gone = {"c/vms/gone": vm("a")}
        assert await content(other) == SINCE | gone | {key: SAVED[key] for key in kept}
        assert (await other.store.put("c/images/later", b"")).epoch > before.epoch
        await until(lambda: reloads and "c/images/later" in voter.collections.records())
        if voters > 1:
            await until(lambda: (k := other.voter_list.current) and k.epoch > before.epoch)
            assert other.voter.running
            assert not list(other.directory.root.glob("quarantine/*"))

        await voter.store.put(STARTED_OVER_KEY, b"since")
        assert (await restore(voter, data, dry_run=True))["tokens_left_out"] == 1
        assert (await restore(voter, data, with_tokens=True))["restored"] == {"api-tokens": 1}
        with pytest.raises(BackupInvalidError, match="another cluster"):
            await restore(voter, backup_file.encode(Backup("other", 1.0, "", {})))


async def test_only_an_interrupted_restore_returns_the_remaining_tokens_and_people(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "MAX_BATCH_RECORDS", 1)
    tokens, groups = (
        [f"c/trust/{kind}/{name}" for name in "ab"] for kind in ("api-tokens", "groups")
    )
    async with state_nodes(tmp_path, 1, voters=1) as [node]:
        service, store = node.service, node.service.store
        for key in tokens + groups:
            await store.put(key, token() if key in tokens else b'{"name": "ops"}')
        data, other = await download(service), await download(service)
        commit = store.commit

        async def delete(*keys: str) -> None:
            for key in keys:
                await store.delete(key)

        async def restored(data: bytes, *, dry_run: bool = False) -> dict[str, int]:
            return (await restore(service, data, with_tokens=True, dry_run=dry_run))["restored"]

        async def interrupt_at(key: str) -> None:
            async def failing(expected, changes, **options):
                if any(change.key == key for change in changes):
                    raise StateUnavailableError("no quorum")
                return await commit(expected, changes, **options)

            with monkeypatch.context() as patch:
                patch.setattr(store, "commit", failing)
                with pytest.raises(StateUnavailableError):
                    await restored(data)

        await delete(*tokens, *groups)
        await interrupt_at(tokens[1])
        assert await restored(data, dry_run=True) == {"api-tokens": 1, "groups": 2}
        assert await restored(data) == {"api-tokens": 1, "groups": 2}
        await delete(tokens[1], groups[1])
        assert await restored(data) == {}, "they were removed from an intact cluster"

        await delete(groups[0])
        await interrupt_at(groups[1])
        assert await restored(other) == {}
        assert await restored(data, dry_run=True) == {"groups": 1}, "the tokens were not lost"
        await store.put(groups[1], b"{}")
        assert await restored(data) == {}
        await delete(groups[1])
        assert await restored(data) == {}, "a restore with nothing left to do finishes too"


FILE = backup_file.encode(Backup("cluster", 1.0, "", {"c/a/b": b"\xff"}))


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"", "not created by"),
        (b"\xef\xbb\xbf" + FILE, "not created by"),
        (FILE[:-1], "checksum"),
        (FILE[:30] + bytes([FILE[30] ^ 1]) + FILE[31:], "checksum"),
        (FILE.replace(b"\n", b"\r\n"), "checksum mismatch"),
        (FILE.replace(b" 1\n", b" 2\n", 1), "newer format 2"),
    ],
    ids=["empty", "bom", "short", "flipped", "crlf", "newer"],
)
def test_a_damaged_file_is_refused_with_the_cause(data: bytes, says: str) -> None:
    assert backup_file.decode(FILE).records == {"c/a/b": b"\xff"}
    with pytest.raises(BackupInvalidError, match=says):
        backup_file.decode(data)
