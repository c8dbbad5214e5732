"""The time that a migration gives the dirty bitmaps of a disk."""

from unittest.mock import AsyncMock, Mock

import pytest

from novacron.orchestration.frame.peers import TIMEOUT_SECONDS
from novacron.orchestration.migration.bitmaps import BitmapTransfer
from novacron.units import GIB, TIB
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import bitmaps


@pytest.mark.parametrize(("size_bytes", "timeouts"), [(GIB, 1), (8 * TIB, 33)])
async def test_the_timeout_grows_with_the_disk(monkeypatch, size_bytes, timeouts):
    monkeypatch.setattr(bitmaps, "usable", AsyncMock(return_value=["backup"]))
    monkeypatch.setattr(BitmapTransfer, "drop_in_full_pools", AsyncMock())
    disk = Disk(name="root", pool="local", file="root", size_bytes=size_bytes, slot=10)
    vm = Vm(name="db", memory_bytes=GIB, disks=(disk,))
    peers, mirror = Mock(request=AsyncMock(return_value={})), Mock()
    mirror.name = "root"
    await BitmapTransfer(Mock(), peers).send(vm, Mock(), Mock(id="move"), [mirror], is_live=False)
    assert peers.request.call_args.kwargs["within"] == timeouts * TIMEOUT_SECONDS
