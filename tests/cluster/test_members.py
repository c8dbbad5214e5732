"""The collection ``members``, and the network's members that it mirrors."""

from __future__ import annotations

from pathlib import Path

import trio
from hypothesis import given
from hypothesis import strategies as st

from novacron.cluster.members import MEMBERS, MemberRecord, merge_member_records, to_member_record
from novacron.network.members import Member
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.waiting import until

ENTRIES = st.tuples(st.integers(1, 3), st.sampled_from(["", ":7401", "host:7401"]), st.booleans())


@given(st.lists(ENTRIES, min_size=1, max_size=4))
def test_publications_converge_in_any_order(entries: list[tuple[int, str, bool]]) -> None:
    def published(order: list[tuple[int, str, bool]]) -> MemberRecord | None:
        record = None
        for since, address, removed in order:
            record = merge_member_records(
                to_member_record(Member("id", "name", address, since), removed=removed), record
            )
        return record

    assert published(entries) == published(entries[::-1]) == published(entries * 2)


def record(node: StateNode, of: StateNode) -> MemberRecord | None:
    return node.service.collections.view(MEMBERS).get(of.id)


async def test_the_copy_on_disk_leads_to_the_peers_and_a_removed_node_rejoins(
    tmp_path: Path,
) -> None:
    async with state_nodes(tmp_path, 2, voters=1) as (first, second):
        known = await until(lambda: record(second, first))
        assert (known.name, known.address) == ("node-1", first.trust.address)
        await until(lambda: record(first, second))
        await second.stop()
        await until(lambda: first.trust.network.session(second.id) is None)
        assert await first.trust.network.remove_member(second.id)
        await until(
            lambda: (found := record(first, second)) and found.removed and found.by_operator
        )
        members = first.service.members
        assert not members.is_removal_confirmed(second.id), "any node can claim a removal"
        members.confirm_removal(second.id)
        await until(lambda: members.is_removal_confirmed(second.id))
        async with trio.open_nursery() as nursery:
            # Without a seed, and without the network's own file.
            await second.start(nursery)
            await until(lambda: (found := record(first, second)) and not found.removed)
            assert first.trust.network.members.address_of(second.id) == second.trust.address
            assert not first.trust.network.members.removed
            await second.stop()
        await until(lambda: first.trust.network.session(second.id) is None)
        assert await first.trust.network.remove_member(second.id)
        assert not members.is_removal_confirmed(second.id), "that was for its earlier start"
