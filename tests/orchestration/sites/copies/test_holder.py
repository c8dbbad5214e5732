"""A round that is displaced while it waits for its copy, or that comes too late."""

from __future__ import annotations

from unittest.mock import MagicMock

import pytest
import trio
import trio.testing

from novacron.orchestration.sites.copies.holder import Holder
from novacron.vm.errors import VmConflictError, VmUnavailableError


async def test_a_round_that_is_displaced_before_it_begins_gets_an_error_that_says_so():
    holder = Holder(MagicMock(), MagicMock())

    async def wait_for_a_quorum(key):
        await trio.sleep_forever()

    holder.read = wait_for_a_quorum

    async def displace():
        await trio.testing.wait_all_tasks_blocked()
        await holder.settle("p/v")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(displace)
        with pytest.raises(VmConflictError, match="the round was interrupted"):
            async with holder.writing(MagicMock(), "p/v"):
                pytest.fail("it has no copy to write to")


async def test_a_closed_holder_makes_no_store_that_nothing_would_close():
    holder = Holder(MagicMock(), MagicMock())
    await holder.close()
    with pytest.raises(VmUnavailableError, match="the node is stopping"):
        holder.store("local")
