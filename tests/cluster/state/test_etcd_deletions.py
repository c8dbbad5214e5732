"""A compaction hides no deletion from a watch, and ends no watch that has missed nothing."""

import contextlib
import uuid

import pytest
import trio

from novacron.cluster.state.errors import StateCompactedError
from novacron.cluster.state.etcd import engine
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import KEY_PREFIX, EtcdEngine, init_state, to_base64
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.store import Revision
from tests.waiting import DEADLINE


class Keys:
    def __init__(self, member):
        self.member, self.prefix, self.watches = member, f"{uuid.uuid4()}/", []

    async def commit(self, *changes):
        """Put the keys named "+a", and delete those named "-a"."""
        kinds = {"+": "request_put", "-": "request_delete_range"}
        success = [
            {kinds[sign]: {"key": to_base64(KEY_PREFIX + self.prefix + name)}}
            for sign, name in changes
        ]
        return int((await self.member.ask("kv/txn", {"success": success}))["header"]["revision"])

    async def write_elsewhere(self):
        response = await self.member.ask("kv/put", {"key": to_base64("elsewhere")})
        return int(response["header"]["revision"])

    async def watch(self, after):
        _, now = await EtcdEngine(self.member).get("any", eventual=True)
        watch = await EtcdEngine(self.member).watch(self.prefix, Revision(now.epoch, after))
        self.watches.append(watch)
        return watch


class LateStream:
    """etcd serves this watch only from its second read on, as it does one that has fallen behind."""

    name = "late"

    def __init__(self, open_stream):
        self._open, self._stream, self._is_created = open_stream, None, False

    async def next(self):
        if not self._is_created:
            self._is_created = True
            return {"created": True}
        if self._stream is None:
            with trio.CancelScope(shield=True):
                self._stream = await self._open()
                await self._stream.next()
        return await self._stream.next()

    async def aclose(self):
        await self._stream.aclose()


@pytest.fixture
async def keys(etcd):
    keys = Keys(Member(Address(etcd.members[0].client)))
    await init_state(keys.member)
    yield keys
    for one in (*keys.watches, keys.member):
        await one.aclose()


@pytest.fixture
def behind(monkeypatch):
    watch = Member.watch

    async def watch_late(member, body):
        return LateStream(lambda: watch(member, body))

    monkeypatch.setattr(Member, "watch", watch_late)


async def read_until(watch, revision):
    found, reached = [], 0
    with trio.fail_after(DEADLINE):
        while reached < revision:
            changes, (_, reached) = await watch.next()
            found += [("-" if one.value is None else "+") + one.key[-1] for one in changes]
    return found


async def test_a_resumed_watch_misses_no_deletion(keys):
    begin = await keys.commit("+a")
    await keys.member.compact(await keys.commit("-a"))
    end = await keys.commit("+b")
    with pytest.raises(StateCompactedError):
        assert await read_until(await keys.watch(begin), end) == ["-a", "+b"]


@pytest.mark.parametrize("case", ["last change", "in a commit", "before a change"])
async def test_a_watch_that_is_behind_misses_no_deletion(keys, behind, case, monkeypatch):
    if case == "last change":
        monkeypatch.setattr(engine, "QUIET_SECONDS", 0.2)
    watch = await keys.watch(await keys.commit("+a"))
    end = await keys.commit("-a", *["+b"] * (case == "in a commit"))
    await keys.member.compact(end)
    if case == "before a change":
        end = await keys.commit("+a")
    # A later etcd keeps the deletion.
    with contextlib.suppress(StateCompactedError):
        assert "-a" in await read_until(watch, end)


async def test_a_watch_that_is_behind_continues_if_nothing_was_deleted(keys, behind):
    watch = await keys.watch(await keys.commit("+a"))
    await keys.member.compact(end := await keys.commit("+a", "+b"))
    assert await read_until(watch, end) == ["+a", "+b"]


@pytest.mark.parametrize("is_beyond", [False, True], ids=["at its last change", "beyond it"])
async def test_a_watch_with_unread_changes_outlives_a_compaction(keys, is_beyond):
    watch = await keys.watch(await keys.commit("+a"))
    changes = ["+b", "-a", "+a", "+a", "-b"]
    for change in changes:
        end = await keys.commit(change)
    await keys.member.compact(await keys.write_elsewhere() if is_beyond else end)
    assert await read_until(watch, end) == changes


async def test_a_quiet_watch_outlives_a_compaction(keys, monkeypatch):
    watch = await keys.watch(await keys.commit("+a"))
    await keys.member.compact(await keys.write_elsewhere())
    with monkeypatch.context() as patch, trio.move_on_after(0.3):
        patch.setattr(engine, "QUIET_SECONDS", 0.05)
        await watch.next()
    assert await read_until(watch, await keys.commit("+b")) == ["+b"]


async def test_a_watch_may_resume_on_a_member_that_lags(keys):
    watch = await keys.watch(await keys.commit("+a") + 1)
    await keys.commit("+b")
    assert await read_until(watch, await keys.commit("-b")) == ["-b"]


async def test_a_poll_that_ends_during_the_check_loses_no_change(keys, monkeypatch):
    watch = await keys.watch(await keys.commit("+a"))
    end = await keys.commit("-a")

    async def end_poll(path, body):
        poll.cancel()
        await trio.sleep_forever()

    with monkeypatch.context() as patch, trio.CancelScope() as poll:
        patch.setattr(keys.member, "ask", end_poll)
        await watch.next()
    assert await read_until(watch, end) == ["-a"]
