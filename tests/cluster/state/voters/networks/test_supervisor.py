"""The relay of a running node: whom etcd accepts through it, and what the node does if it fails."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio

from novacron.cluster.state.status import build_cluster_status
from novacron.cluster.state.voters.networks import restart, supervisor
from novacron.cluster.state.voters.networks.links import TUNNEL
from tests.cluster.cluster import TrustNode
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

VOTER_SECOND, LEARNER_SECOND = "127.0.2.1", "127.0.2.2"


def accepts(voter: StateNode, peer: TrustNode | None) -> bool:
    """Whether the voter's etcd answers, on its second address, to the certificate of *peer*."""
    context = ssl.create_default_context(cafile=voter.trust.directory.pki / "ca.pem")
    if peer is not None:
        context.load_cert_chain(peer.directory.pki / "node.pem")
    url = urlsplit(voter.service.eligibility.url)
    with (
        contextlib.suppress(OSError),
        socket.create_connection((VOTER_SECOND, url.port), 2, (LEARNER_SECOND, 0)) as plain,
    ):
        plain.sendall(TUNNEL)
        plain.recv(1)
        with context.wrap_socket(plain, server_hostname=url.hostname) as secured:
            secured.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return secured.recv(100).startswith(b"HTTP/1.0 200")
    return False


async def until_accepts(voter: StateNode, peer: TrustNode, *but_not: TrustNode | None) -> None:
    def look() -> bool:
        return (
            accepts(voter, peer)
            and not any(accepts(voter, other) for other in but_not)
            and accepts(voter, peer)
        )

    with trio.fail_after(DEADLINE):
        while True:
            if await trio.to_thread.run_sync(look):
                return
            await trio.sleep(0.1)


def own_relays() -> set[int]:
    children = (
        pid
        for file in Path("/proc/self/task").glob("*/children")
        for pid in file.read_text().split()
    )
    return {
        int(pid)
        for pid in children
        if b"networks.relay" in Path(f"/proc/{pid}/cmdline").read_bytes()
    }


async def test_a_relay_admits_only_members_and_is_replaced_when_it_dies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "PROBLEM_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(restart, "SETTLE_SECONDS", 0.0)
    async with state_nodes(tmp_path, 2) as (voter, learner):
        await until(lambda: (known := voter.service.voter_list.current) and known.copies)
        assert not await trio.to_thread.run_sync(own_relays)
        assert voter.service.voter.relay is None

        port = urlsplit(voter.service.eligibility.url).port
        with socket.create_server((VOTER_SECOND, port)):
            await voter.trust.network.set_second_address(VOTER_SECOND)
            await until(lambda: "Address already in use" in voter.service.voter.network_problem)
            why = (await build_cluster_status(learner.service))["why"]
            assert f"etcd cannot use both networks: cannot listen on {VOTER_SECOND}:{port}" in why
        await learner.trust.network.set_second_address(LEARNER_SECOND)
        await until(lambda: voter.service.voter.uses_relay)
        await until(lambda: not voter.service.voter.network_problem)

        # A valid certificate of a node that is no member of etcd.
        (tmp_path / "n3").mkdir()
        other = TrustNode(3, tmp_path / "n3")
        await other.join(voter.trust)
        await until_accepts(voter, learner.trust, other, None)

        killed = await until(lambda: len(found := own_relays()) == 2 and found, every=0.1)
        for pid in killed:
            os.kill(pid, signal.SIGKILL)
        await until(lambda: len(own_relays() - killed) == 2, every=0.1)
        await until_accepts(voter, learner.trust)
    assert not await trio.to_thread.run_sync(own_relays)
