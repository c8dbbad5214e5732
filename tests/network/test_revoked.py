"""What a node says whose certificate was revoked."""

from __future__ import annotations

import pytest
import trio

from novacron.security.errors import PeerRejectedError
from tests.network.conftest import MakeNode, Node
from tests.waiting import DEADLINE, until


async def test_a_revoked_node_says_that_it_was_since_when_and_what_to_do(
    make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            second = await make_node(2, seeds=(first.address,)).start(nursery)
            session = await first.wait_session(second)
            await second.wait_session(first)
            # All tests have these certificates.
            revocations = first.security.certificates.revocations
            monkeypatch.setattr(revocations, "serials", {session.serial})
            first.network.expel_revoked()
            told = await until(lambda: second.network.rejection_reason)
            assert f"{session.serial} was revoked at 2027-01-15" in told
            assert "keyCompromise" in told
            assert f"--node-id {second.id}" in told
            # And at each further attempt, of either.
            error = await until(lambda: second.seed["error"])
            assert f"{session.serial} was revoked at 2027-01-15" in error
            handshakes = second.network._handshakes
            assert handshakes is not None
            handshakes.rejection_reason = ""
            nursery.start_soon(_dial, first, second.address)
            await until(lambda: second.network.rejection_reason)
            nursery.cancel_scope.cancel()


async def _dial(node: Node, address: str) -> None:
    with pytest.raises(PeerRejectedError):
        await node.network.reach(address)
