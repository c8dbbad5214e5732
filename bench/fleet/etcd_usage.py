"""Reads the size and the revision of a node's own etcd."""

from __future__ import annotations

import trio

from bench.nodes.node import BootedNode
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.member import Member, MemberStatus
from novacron.data_directory import DataDirectory


def etcd_of(node: BootedNode) -> Member:
    """Return a client for the etcd of the voter *node*."""
    return Member(Address(f"unix://{DataDirectory(node.data_dir).state}/etcd/client:1"))


def etcd_status(node: BootedNode) -> MemberStatus:
    """Each write raises the status's revision by one, however many keys it changes."""

    async def read() -> MemberStatus:
        member = etcd_of(node)
        try:
            return await member.get_etcd_status()
        finally:
            await member.aclose()

    return trio.run(read)
