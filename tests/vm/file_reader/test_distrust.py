"""The client against a scripted reader that lies, hangs and hangs up."""

from __future__ import annotations

import contextlib

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.file_reader import guest_files, wire
from novacron.vm.file_reader.channel import REQUEST_SECONDS, SILENCE_SECONDS
from novacron.vm.file_reader.client import FileReader
from novacron.vm.file_reader.entries import MAX_DEPTH, Hole, Kind, is_name
from novacron.vm.file_reader.tree_check import TreeCheck
from novacron.vm.file_reader.wire import Frame, FrameParser, ProtocolError, Reply

FILE, FOLDER, LINK = 0, 1, 2


def entry(name, kind=FILE, size=0, depth=1, modified=0):
    fixed = wire.ENTRY.pack(depth, kind, 0, 0o644, 0, 0, size, modified, len(name))
    return Reply.ENTRY, fixed + name + (b"/etc" if kind == LINK else b"")


def volume(name=b"", disk=0, label=b""):
    return Reply.VOLUME, wire.VOLUME.pack(512, disk, 0, 0, b"ext4", len(name)) + name + label


def end(total=0, more=False):
    return Reply.END, wire.END.pack(total, more)


def encode(number, frames):
    return b"".join(wire.HEADER.pack(len(data), number, kind) + data for kind, data in frames)


TOP = entry(b".", FOLDER, depth=0)
ROOT = volume()


class Script(trio.abc.Stream):
    """Answers each request with the next response, in which a number is a pause. Then it hangs."""

    def __init__(self, *responses, volumes=(ROOT,), version=wire.VERSION):
        self.responses = [[*volumes, end()], *responses]
        self.pending = [encode(0, [(Reply.HELLO, wire.NUMBER.pack(version))])]
        self.requests = 0

    async def send_all(self, data):
        self.requests += 1
        number = wire.HEADER.unpack_from(data)[1]
        for step in self.responses.pop(0) if self.responses else []:
            self.pending.append(encode(number, [step]) if isinstance(step, tuple) else step)

    async def receive_some(self, max_bytes=None):
        while self.pending and not isinstance(self.pending[0], bytes):
            await trio.sleep(self.pending.pop(0))
        if not self.pending:
            await trio.sleep_forever()
        return self.pending.pop(0)

    async def wait_send_all_might_not_block(self):
        await trio.lowlevel.checkpoint()

    async def aclose(self):
        await trio.lowlevel.checkpoint()


def client_of(*responses, **options):
    return FileReader(Script(*responses, **options), ["root"])


async def pieces_of(client):
    async with client.download("root", ()) as download:
        return [piece async for piece in download]


LIES = {
    "a name with a slash": [TOP, entry(b"a/b")],
    "the parent": [TOP, entry(b"..", FOLDER)],
    "itself": [TOP, entry(b".", FOLDER)],
    "no name": [TOP, entry(b"")],
    "NUL": [TOP, entry(b"a\0")],
    "a long name": [TOP, entry(b"n" * 1025)],
    "a file below a link": [TOP, entry(b"a", LINK), entry(b"passwd", depth=2)],
    "a folder in place of a link": [TOP, entry(b"a", LINK), entry(b"a", FOLDER)],
    "a name again, later": [TOP, entry(b"a", LINK), entry(b"b"), entry(b"a", FOLDER)],
    "a second top": [TOP, entry(b"a", depth=0)],
    "a skipped level": [TOP, entry(b"a", depth=2)],
    "too deep": [TOP, *(entry(b"a", FOLDER, depth=n + 1) for n in range(MAX_DEPTH + 1))],
    "a short last file": [TOP, entry(b"a", size=2), (Reply.DATA, b"x")],
    "a short file": [TOP, entry(b"a", size=2), (Reply.DATA, b"x"), entry(b"b")],
    "a long file": [TOP, entry(b"a", size=1), (Reply.DATA, b"xy")],
    "a long hole": [TOP, entry(b"a", size=1), (Reply.HOLE, wire.NUMBER.pack(2))],
    "content first": [(Reply.DATA, b"x")],
    "nothing": [],
    "a large frame": [TOP, wire.HEADER.pack(2**32 - 1, 2, Reply.DATA)],
    "a large response": [entry(b"", size=2**40), *[(Reply.DATA, bytes(2**18))] * 9],
    "endless heartbeats": [(Reply.WORKING, b"")] * 5000,
    "another request's frame": [encode(7, [TOP])],
}


@pytest.mark.parametrize("lie", LIES)
async def test_a_lie_fails_the_download_and_the_reader(lie):
    client = client_of([*LIES[lie], end()])
    with pytest.raises(VmUnresponsiveError, match="invalid response"):
        await pieces_of(client)
    assert client.has_failed
    with pytest.raises(VmUnresponsiveError, match="invalid response"):
        await client.stat("root", ())


async def test_an_honest_download_is_fetched_only_as_it_is_consumed():
    first = [TOP, entry(b"a", FOLDER), entry(b"z", size=3, depth=2), (Reply.DATA, b"x")]
    script = Script(
        [*first, end(more=True)], [(Reply.HOLE, wire.NUMBER.pack(2)), entry(b"b"), end()]
    )
    async with FileReader(script, ["root"]).download("root", ()) as download:
        pieces = [await anext(download) for _ in range(3)]
        assert script.requests == 2
        pieces += [piece async for piece in download]
    paths = [getattr(piece, "path", piece) for piece in pieces]
    assert paths == [(b"a",), (b"a", b"z"), b"x", Hole(2), (b"b",)]


async def test_a_download_without_progress_fails():
    with pytest.raises(VmUnresponsiveError, match="no progress"):
        await pieces_of(client_of([TOP, end(more=True)], [end(more=True)]))


@pytest.mark.parametrize(
    "response",
    [
        [entry(b"c"), entry(b"b"), end(2)],
        [entry(b"a"), end(2)],
        [entry(b"b"), entry(b"c"), entry(b"d"), end(3)],
        [end(2, more=True)],
    ],
    ids=["unordered", "not after the cursor", "too long", "empty but not the last"],
)
async def test_a_page_that_could_loop_or_repeat_is_refused(response):
    with pytest.raises(VmUnresponsiveError, match="invalid response"):
        await client_of(response).page("root", (), after=b"a", limit=2)


@pytest.mark.parametrize("volumes", [[volume(b"../a:b")], [volume(disk=1)], [volume(), volume()]])
async def test_impossible_volumes_are_refused(volumes):
    with pytest.raises(VmUnresponsiveError, match="invalid response"):
        await client_of(volumes=volumes).volumes()


async def test_labels_reasons_and_times_are_made_harmless():
    failure = (Reply.FAILED, wire.NUMBER.pack(wire.Problem.DAMAGED) + b"\x1b[2J" + b"x" * 9000)
    client = client_of(
        [failure], [entry(b"", modified=2**62), end()], volumes=[volume(label=b"a\n\xff")]
    )
    assert (await client.volumes())[0].label == r"a\n\xff"
    with pytest.raises(VmConflictError, match=r"\(\\x1b\[2Jx{396}\)"):
        await client.stat("root", ())
    assert (await client.stat("root", ())).modified == wire.LAST_SECOND


@pytest.mark.parametrize(
    "path", [(b"..",), (b"a/b",), (b"",), (b"a\0",), (b"a",) * 257, (b"n" * 1000,) * 33]
)
async def test_an_impossible_path_never_reaches_the_guest(path):
    script = Script()
    with pytest.raises(VmInvalidError):
        await FileReader(script, ["root"]).stat("root", path)
    assert script.requests == 0


async def test_a_missing_volume_names_the_others():
    with pytest.raises(VmNotFoundError, match="Choose one of root"):
        await client_of().stat("data", ())


async def test_silence_fails_but_work_is_awaited_up_to_a_limit(autojump_clock):
    with pytest.raises(VmUnresponsiveError, match="has not responded for 120 s"):
        await client_of().stat("root", ())
    working = [SILENCE_SECONDS - 1, (Reply.WORKING, b"")]
    assert (await client_of([*working * 3, TOP, end()]).stat("root", ())).kind is Kind.FOLDER
    with pytest.raises(VmUnresponsiveError, match=f"in {REQUEST_SECONDS:.0f} s"):
        await client_of([*working * 100, TOP, end()]).stat("root", ())


async def test_a_cancelled_caller_leaves_its_response_to_nobody(autojump_clock):
    client = client_of([entry(b"", size=1), 5, end()], [entry(b"", size=2), end()])
    with trio.move_on_after(1) as scope:
        await client.stat("root", (b"first",))
    assert scope.cancelled_caught
    assert (await client.stat("root", (b"second",))).size_bytes == 2


async def test_downloads_are_limited_and_give_their_place_back():
    client = client_of(*[[TOP, end()]] * 17)
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(wire.MAX_DOWNLOADS):
            await stack.enter_async_context(client.download("root", ()))
        with pytest.raises(VmCapacityError):
            await pieces_of(client)
    assert await pieces_of(client) == []


async def test_a_missing_or_foreign_reader_names_its_package(tmp_path, monkeypatch):
    with pytest.raises(VmUnavailableError, match="novacron-file-reader"):
        await client_of(version=2).volumes()
    monkeypatch.setattr(guest_files, "DIRECTORIES", (tmp_path,))
    with pytest.raises(VmUnavailableError, match="novacron-file-reader"):
        await guest_files.find_guest()


FRAMES = st.tuples(st.sampled_from(Reply), st.binary(max_size=60))
ENTRIES = st.builds(
    entry,
    st.sampled_from([b"a", b"b", b"c", b"..", b"a/b"]),
    st.sampled_from([FOLDER, FOLDER, LINK, FILE]),
    depth=st.integers(0, 3),
)


@given(st.lists(FRAMES), st.integers(1, 100), st.binary(max_size=30))
def test_frames_survive_any_cutting_and_noise_is_at_worst_refused(frames, step, noise):
    stream, parser, found = encode(1, frames), FrameParser(), []
    for start in range(0, len(stream), step):
        parser.feed(stream[start : start + step])
        found += [(frame.type, frame.payload) for frame in iter(parser.next_frame, None)]
    assert found == frames
    parser.feed(noise)
    with contextlib.suppress(ProtocolError):
        assert all(len(frame.payload) < len(noise) for frame in iter(parser.next_frame, None))


@given(
    st.one_of(ENTRIES, st.just(volume(b"a:b")), FRAMES), st.integers(0, 60), st.binary(max_size=3)
)
def test_a_garbled_payload_is_parsed_or_refused(frame, place, noise):
    kind, payload = frame
    garbled = Frame(1, kind, payload[:place] + noise + payload[place + len(noise) :])
    with contextlib.suppress(ProtocolError):
        assert is_name(wire.parse_entry(garbled)[1].name)
    with contextlib.suppress(ProtocolError):
        assert "/" not in wire.parse_volume(garbled, ["root"]).id
    with contextlib.suppress(ProtocolError):
        assert wire.parse_failure(garbled)[1].isprintable()


@given(st.lists(ENTRIES, min_size=10))
def test_accepted_entries_always_form_a_tree(frames):
    check, kinds = TreeCheck(b""), {}
    for kind, payload in [TOP, *frames]:
        with contextlib.suppress(ProtocolError):
            member = check.take(Frame(1, kind, payload))
            assert member.path not in kinds
            assert not member.path or kinds[member.path[:-1]] is Kind.FOLDER
            kinds[member.path] = member.entry.kind
