"""Files that do not respond, as on a mount whose server is down."""

import builtins
import inspect
import io
import math
import os
import threading
import traceback
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from novacron.files import hung_mounts
from novacron.pacing import stalls
from tests.waiting import DEADLINE

CALLS = (builtins, "open"), (io, "open"), (os, "open"), (os, "stat"), (Path, "glob")
OTHER_CALLS = "lstat scandir listdir statvfs access mkdir rmdir chmod chown rename replace unlink"


@contextmanager
def hanging(prefix, calls=CALLS):
    """*calls* on paths that begin with *prefix* hang. Yields an event that the first one sets.

    Fails unless that call is still hanging at the end of the block.
    """
    reached, released, returned = threading.Event(), threading.Event(), threading.Event()

    def hang_before(function):
        def call(path, *arguments, **options):
            if str(path).startswith(str(prefix)):
                reached.set()
                released.wait(DEADLINE)
                returned.set()
            return function(path, *arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hung_mounts, "GRACE_SECONDS", 0.01)
        for module, name in calls:
            patch.setattr(module, name, hang_before(getattr(module, name)))
        try:
            yield reached
            assert reached.is_set(), f"nothing has used {prefix}"
            assert not returned.is_set(), f"the caller has waited for {prefix}"
        finally:
            released.set()


def _is_shielded_for_ever():
    """Only the innermost scope counts: any other may be cancelled below an outer shield."""
    scope = trio.lowlevel.current_task()._cancel_status._scope
    return scope.shield and scope.deadline == math.inf and scope not in stalls._clock().deadlines


@contextmanager
def waited_calls(prefix):
    """Yield the set of functions whose calls on paths below *prefix* no cancellation would abandon.

    It sees neither calls on descriptors nor other processes.
    """
    found, thread, run_sync = set(), threading.local(), trio.to_thread.run_sync

    async def run_marked(function, *arguments, abandon_on_cancel=False, **options):
        is_abandonable = abandon_on_cancel and not _is_shielded_for_ever()

        def marked():
            thread.is_abandonable = is_abandonable
            try:
                return function(*arguments)
            finally:
                del thread.is_abandonable

        return await run_sync(marked, abandon_on_cancel=abandon_on_cancel, **options)

    def is_in_abandonable_call():
        # A call that began before the block, such as a check of a pool, has only Trio's mark.
        by_trio = getattr(trio._threads.PARENT_TASK_DATA, "abandon_on_cancel", False)
        return getattr(thread, "is_abandonable", by_trio)

    def recorded(function):
        def call(path, *arguments, **options):
            if str(path).startswith(str(prefix)) and not is_in_abandonable_call():
                own = [
                    frame.f_code.co_name
                    for frame, _ in traceback.walk_stack(inspect.currentframe())
                    if frame.f_globals["__name__"].startswith("novacron.")
                ]
                found.add(own[-1] if own else f"{function.__name__}({path})")
            return function(path, *arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trio.to_thread, "run_sync", run_marked)
        for module, name in (*CALLS, *((os, name) for name in OTHER_CALLS.split())):
            patch.setattr(module, name, recorded(getattr(module, name)))
        yield found
