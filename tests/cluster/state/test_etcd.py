"""What etcd does besides keeping keys: it forgets, is full, and lets only some in."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import pytest
import trio

from bench.servers.etcd import EtcdCluster
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import ZERO_REVISION, Ticket
from novacron.cluster.state.errors import (
    StateCompactedError,
    StateFullError,
    StateUnavailableError,
    StateUnknownError,
)
from novacron.cluster.state.etcd.access import external_members
from novacron.cluster.state.etcd.connection import Address, parse_response
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.voters.handover import copy_to_etcd
from novacron.cluster.state.voters.maintenance import reclaim_space
from novacron.config.dwcp import AssSettings
from novacron.data_directory import DataDirectory
from tests.cluster.state.stores import etcd_store
from tests.waiting import DEADLINE


async def test_a_watch_from_before_a_compaction_says_so(etcd: EtcdCluster) -> None:
    async with etcd_store(etcd) as store:
        begin = await store.put("compacted/a", b"1")
        await store.put("compacted/a", b"2")
        now = await store.put("compacted/a", b"3")
        member = Member(Address(etcd.members[0].client))
        await member.compact(now.number)
        await member.aclose()
        async with store.watch("compacted/", begin) as watch:
            with pytest.raises(StateCompactedError):
                await watch.next()
        async with store.watch("compacted/", now) as watch:
            await store.put("compacted/a", b"4")
            (change,) = await watch.next()
            assert change.value == b"4"


async def test_a_membership_change_without_a_response_times_out(monkeypatch) -> None:
    monkeypatch.setattr("novacron.cluster.state.etcd.member.MEMBERSHIP_TIMEOUT_SECONDS", 0.1)
    with EtcdCluster(1) as etcd:
        etcd.members[0].pause()
        member = Member(Address(etcd.members[0].client))
        for change in (member.promote, member.remove):
            with pytest.raises(StateUnknownError):
                await change(1)
        with pytest.raises(StateUnknownError):
            await member.add_learner("http://127.0.0.1:1")
        with pytest.raises(StateUnknownError):
            await member.update_peer_url(1, "http://127.0.0.1:1")


async def test_a_full_etcd_says_so_and_is_given_room() -> None:
    with EtcdCluster(1, "--quota-backend-bytes=1000000") as etcd:
        async with etcd_store(etcd) as store:
            with pytest.raises(StateFullError, match="space exceeded"):
                for _ in range(20):
                    await store.put("a", bytes(200_000))
            assert await store.get("a") is not None
            member = Member(Address(etcd.members[0].client))
            await reclaim_space(member, await member.get_etcd_status())
            await member.aclose()
            await store.put("a", b"small")


async def test_an_etcd_with_users_lets_in_who_has_the_password(tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.touch(mode=0o600)
    password.write_text("secret\n")
    with EtcdCluster(1) as etcd:
        (server,) = etcd.members
        for path, body in (
            ("auth/user/add", {"name": "root", "password": "secret"}),
            ("auth/role/add", {"name": "root"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/enable", {}),
        ):
            assert "error" not in server.request(path, body)
        settings = {"endpoints": (server.url,), "user": "root"}
        (member,) = external_members(AssSettings(**settings, password=f"file:{password}"))
        await init_state(member)
        store = StateClient("node", lambda: [EtcdEngine(member)])
        await store.put("a", b"1")
        # A token is forgotten by a restart of the server, and asked for again.
        server.kill()
        server.start()
        entry = await store.get("a")
        assert entry is not None
        await member.aclose()
        (stranger,) = external_members(AssSettings(**cast(Any, settings)))
        store = StateClient("stranger", lambda: [EtcdEngine(stranger)])
        with pytest.raises(Exception, match="user name is empty"):
            await store.put("a", b"2")
        await stranger.aclose()


async def test_what_was_in_a_file_is_in_etcd_after_the_move(tmp_path: Path) -> None:
    state = EmbeddedState(tmp_path / "state.db", DataDirectory(tmp_path))
    await state.open()
    before = StateClient("node", lambda: [state])
    for number in range(600):
        last = await before.put(f"k{number:03}", str(number).encode() * 300)
    with EtcdCluster(1) as etcd:
        member = Member(Address(etcd.members[0].client))
        after = StateClient("node", lambda: [EtcdEngine(member)])
        with pytest.raises(StateUnavailableError, match="no cluster state"):
            await EtcdEngine(member).get("k000", eventual=False)
        state.frozen = True
        with pytest.raises(StateUnavailableError, match="being migrated"):
            await state.apply(Ticket("another", "1", ZERO_REVISION), [])
        await copy_to_etcd(state, member)
        await state.mark_migrated()
        with pytest.raises(StateUnavailableError, match="has migrated"):
            await state.get("k000", eventual=False)
        entries = (await after.list("")).entries
        assert [(e.key, e.value) for e in entries] == [
            (f"k{number:03}", str(number).encode() * 300) for number in range(600)
        ]
        assert min(entry.revision for entry in entries) > last
        async with after.watch("", last) as watch:
            with pytest.raises(StateCompactedError):
                await watch.next()
        await member.aclose()
    await state.close()


@pytest.mark.slow
async def test_a_file_that_lost_its_last_changes_gives_greater_tokens(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    state = EmbeddedState(path, DataDirectory(tmp_path))
    await state.open()
    store = StateClient("node", lambda: [state])
    await store.put("a", b"1")
    await state.close()
    await state.open()
    token = await store.put("a", b"2")
    await state.close()
    path.write_bytes(b"no database" * 1000)
    for suffix in ("-wal", "-shm"):
        path.with_name(path.name + suffix).unlink(missing_ok=True)
    (notice,) = await state.open()
    assert "the cluster state" in notice
    entry = await store.get("a")
    assert entry is not None
    assert entry.value == b"1"
    assert entry.revision > token
    await state.close()
    await trio.lowlevel.checkpoint()


async def test_an_answer_in_plain_text_is_repeated() -> None:
    cluster = EtcdCluster(1, "--enable-grpc-gateway=false")
    member = Member(Address(cluster.members[0].url))
    try:
        cluster.members[0].start()
        with trio.fail_after(DEADLINE):
            while True:
                with pytest.raises(StateUnavailableError) as raised:
                    await member.get_etcd_status()
                if "HTTP status" in raised.value.why:
                    break
                await trio.sleep(0.05)  # It does not listen yet.
        assert "404 page not found" in raised.value.why
        stream = await member.watch({})
        with pytest.raises(StateUnavailableError, match="404 page not found"):
            await stream.next()
        await stream.aclose()
    finally:
        await member.aclose()
        cluster.close()


@pytest.mark.parametrize(("status", "body"), [(502, b"<h1>Bad Gateway</h1>"), (200, b"7")])
def test_a_change_may_have_been_made_behind_a_proxy_that_fails(status: int, body: bytes) -> None:
    with pytest.raises(StateUnknownError, match=body.decode()):
        parse_response("http://etcd", status, body)


async def test_a_login_that_a_change_of_roles_has_outdated_is_renewed(tmp_path: Path) -> None:
    password, key = tmp_path / "password", tmp_path / "key"
    password.touch(mode=0o600)
    password.write_text("secret")
    key.write_text("signs the tokens")
    # Unlike etcd's simple tokens, a JWT carries the revision of the users and roles.
    with EtcdCluster(1, f"--auth-token=jwt,priv-key={key},sign-method=HS256") as etcd:
        (server,) = etcd.members
        for path, body in (
            ("auth/user/add", {"name": "root", "password": "secret"}),
            ("auth/role/add", {"name": "root"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/enable", {}),
        ):
            assert "error" not in server.request(path, body)
        settings = AssSettings(endpoints=(server.url,), user="root", password=f"file:{password}")
        (member,) = external_members(settings)
        await init_state(member)
        store = StateClient("node", lambda: [EtcdEngine(member)])
        await store.put("a", b"1")
        login = member.connections.headers
        await member.ask("auth/role/add", {"name": "another"})
        await store.put("a", b"2")
        assert member.connections.headers != login
        await member.aclose()
