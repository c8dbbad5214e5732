"""A guest's serial console in the operator's terminal."""

from __future__ import annotations

import os
import signal
import sys

import trio

from novacron.cli.client import NodeClient
from novacron.cli.standard_streams import read_input, write_output
from novacron.cli.streams import open_stream
from novacron.cli.vm.terminal import RawMode, TerminalModes, split_at_detach

INPUT, OUTPUT = 0, 1
_TAIL_BYTES = 4096
_REPLAY_BYTES = 256 * 1024


class ConsoleTranscript:
    """The tail of the console output shown so far, used to resume after a reconnect."""

    def __init__(self) -> None:
        self.tail = b""

    def append_output(self, shown: bytes) -> None:
        """Remember the last 4 KiB of the serial console output that was shown."""
        self.tail = (self.tail + shown)[-_TAIL_BYTES:]

    def unseen(self, replay: bytes) -> bytes:
        """Return the part of the node's *replay* that has not been shown yet."""
        # Decode as the node does, dropping a character that is split at either end.
        tail = self.tail.decode(errors="replace").strip("\ufffd").encode()
        # The log spans earlier boots, whose output may be the same: the last match counts.
        start = replay.rfind(tail) if tail else -1
        if start < 0:
            self.tail = b""
            print("novacron: some of the console's output may be missing\r", file=sys.stderr)
            return replay
        return replay[start + len(tail) :]


async def show_console(
    client: NodeClient, path: str, name: str, seen: ConsoleTranscript
) -> int | None:
    """Relay the terminal to a VM's console; return the exit status, or None if the node closed it."""
    modes = TerminalModes()
    detached = False
    exit_status = 0
    resumes = bool(seen.tail)
    if resumes:
        path += f"?replay={_REPLAY_BYTES}"
    async with open_stream(client, path, f"the console of {name}") as stream:
        if os.isatty(INPUT):
            print(f"console of {name}: press Enter for a prompt, Ctrl-] to detach", file=sys.stderr)
        with RawMode(INPUT) as raw:
            try:
                async with trio.open_nursery() as nursery:

                    async def send_keystrokes_to_guest() -> None:
                        nonlocal detached
                        while typed := await read_input(INPUT):
                            keys, detached = (
                                split_at_detach(typed) if os.isatty(INPUT) else (typed, False)
                            )
                            if keys:
                                await stream.send(keys)
                            if detached:
                                nursery.cancel_scope.cancel()
                                return

                    async def handle_terminal_signals() -> None:
                        nonlocal exit_status
                        numbers = (signal.SIGTERM, signal.SIGHUP, signal.SIGCONT)
                        with trio.open_signal_receiver(*numbers) as signals:
                            async for number in signals:
                                if number == signal.SIGCONT:
                                    raw.enable()
                                    continue
                                exit_status = 128 + number
                                nursery.cancel_scope.cancel()

                    nursery.start_soon(send_keystrokes_to_guest)
                    nursery.start_soon(handle_terminal_signals)
                    while (shown := await stream.receive()) is not None:
                        if isinstance(shown, bytes):
                            if resumes:
                                shown, resumes = seen.unseen(shown), False
                            seen.append_output(shown)
                            modes.track(shown)
                            await write_output(OUTPUT, shown)
                    nursery.cancel_scope.cancel()
            finally:
                if os.isatty(OUTPUT):
                    os.write(OUTPUT, modes.reset_sequences() + b"\r\n")
    return exit_status if detached or exit_status else None
