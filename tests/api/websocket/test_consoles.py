from __future__ import annotations

import pytest
import trio
import trio.testing

from novacron.api.websocket.consoles import (
    MAX_BUFFER_BYTES,
    SerialConsolesByVm,
    SerialConsoleStream,
)


class Guest:
    """The guest's end of its console, and how often it was connected to."""

    def __init__(self) -> None:
        self.connections = 0
        self.end: trio.StapledStream[trio.abc.SendStream, trio.abc.ReceiveStream]

    async def connect(self) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        self.connections += 1
        own, self.end = trio.testing.memory_stream_pair()
        return own


async def test_several_clients_see_the_same_over_one_connection() -> None:
    guest, consoles = Guest(), SerialConsolesByVm()
    views: list[SerialConsoleStream] = []

    async def join() -> None:
        views.append(await consoles.attach("web", guest.connect))

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(join)
    assert guest.connections == 1
    shown: list[bytes] = []

    async def look(view: SerialConsoleStream) -> None:
        shown.append(await view.receive_some())

    async with trio.open_nursery() as nursery:
        for view in views:
            nursery.start_soon(look, view)
        await trio.testing.wait_all_tasks_blocked()
        await guest.end.send_all(b"login: ")
    assert shown == [b"login: "] * 3
    async with trio.open_nursery() as nursery:
        for view in views:
            nursery.start_soon(view.send_all, b"x")
    assert await guest.end.receive_some() == b"xxx"


async def test_the_others_go_on_when_the_one_that_reads_leaves() -> None:
    guest, consoles = Guest(), SerialConsolesByVm()
    first = await consoles.attach("web", guest.connect)
    second = await consoles.attach("web", guest.connect)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.receive_some)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    await first.aclose()
    await guest.end.send_all(b"still here")
    assert await second.receive_some() == b"still here"
    await second.aclose()
    assert await guest.end.receive_some() == b""
    await (await consoles.attach("web", guest.connect)).aclose()
    assert guest.connections == 2


async def test_a_client_that_does_not_read_misses_the_oldest_and_holds_nobody_up() -> None:
    guest, consoles = Guest(), SerialConsolesByVm()
    deaf = await consoles.attach("web", guest.connect)
    quick = await consoles.attach("web", guest.connect)
    seen = b""
    for number in range(10):
        await guest.end.send_all(bytes([number]) * 60_000)
        seen += await quick.receive_some()
    assert len(seen) == 600_000
    late = await deaf.receive_some()
    assert len(late) <= MAX_BUFFER_BYTES
    assert late == seen[-len(late) :]


async def test_the_end_of_a_console_is_the_end_for_all_and_the_next_is_new() -> None:
    guest, consoles = Guest(), SerialConsolesByVm()
    views = [await consoles.attach("web", guest.connect) for _ in range(2)]
    await guest.end.aclose()
    assert [await view.receive_some() for view in views] == [b"", b""]
    again = await consoles.attach("web", guest.connect)
    for view in views:
        await view.aclose()
    await guest.end.send_all(b"booted")
    assert await again.receive_some() == b"booted"


async def test_a_console_that_cannot_be_opened_is_tried_again_by_the_next() -> None:
    guest, consoles = Guest(), SerialConsolesByVm()

    async def refuse() -> trio.abc.Stream:
        raise OSError("nothing listens")

    with pytest.raises(OSError, match="nothing listens"):
        await consoles.attach("web", refuse)
    await consoles.attach("web", guest.connect)
