"""A state file is copied only once the guest has stopped writing it."""

import itertools
import math
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron.vm.devices import state_files
from novacron.vm.errors import VmError
from novacron.vm.storage.directory.driver import DirectoryDriver
from novacron.vm.storage.pool import Pool

FILE = SimpleNamespace(name="uefi-variables.fd", file="vars", pool="local", working_copy=None)


def write_until(monkeypatch, end):
    writes = itertools.count()

    async def read_file(name):
        return b"%d" % next(writes) if trio.current_time() < end else b"settled"

    driver = DirectoryDriver(None, Pool("local", Path()))
    driver.read_file = read_file
    monkeypatch.setattr(state_files, "driver_for", lambda pools, name: driver)


async def test_a_read_waits_for_booting_firmware(autojump_clock, monkeypatch):
    write_until(monkeypatch, trio.current_time() + 10)
    assert await state_files.read(None, FILE) == b"settled"


async def test_a_guest_that_never_stops_writing_is_named(autojump_clock, monkeypatch):
    write_until(monkeypatch, math.inf)
    with pytest.raises(VmError, match="keeps modifying"):
        await state_files.read(None, FILE)
