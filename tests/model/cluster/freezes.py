"""Sees the launcher freeze a QEMU, which takes no node's word for it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

from novacron.vm.qemu.local_processes import is_frozen

POLL_SECONDS = 0.02


@contextmanager
def never_frozen(qemus: Mapping[int, str]) -> Iterator[Callable[[], None]]:
    """Fail after the block if a signal has stopped one of *qemus*, which are names by pid.

    The block gets that check, so that it need not wait for what a frozen guest cannot do.
    """
    done, frozen = threading.Event(), set[str]()

    def watch() -> None:
        while True:
            frozen.update(name for pid, name in qemus.items() if is_frozen(pid))
            if done.wait(POLL_SECONDS):
                return

    def check() -> None:
        assert not frozen, f"frozen by the launcher: {', '.join(sorted(frozen))}"

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield check
    finally:
        done.set()
        thread.join()
        # Also in place of a failure of the block, of which it is the likely cause.
        check()
