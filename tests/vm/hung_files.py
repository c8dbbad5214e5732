"""Files that do not respond, as on a mount whose server is down."""

import builtins
import io
import os
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from novacron.files import reads
from tests.waiting import DEADLINE

CALLS = (builtins, "open"), (io, "open"), (os, "open"), (os, "stat"), (Path, "glob")


@contextmanager
def hanging(prefix):
    """Calls on paths that begin with *prefix* hang. Yields an event that the first one sets.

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
        patch.setattr(reads, "GRACE_SECONDS", 0.01)
        for module, name in CALLS:
            patch.setattr(module, name, hang_before(getattr(module, name)))
        try:
            yield reached
            assert reached.is_set(), f"nothing has used {prefix}"
            assert not returned.is_set(), f"the caller has waited for {prefix}"
        finally:
            released.set()
