"""The etcd that a node runs: whom it refuses, why it exits, and that it ends with the node."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio
import trio.lowlevel
from cryptography import x509

from novacron.cluster.state.errors import StateError
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.status import build_cluster_status
from novacron.cluster.state.voters import addresses, exec_child, maintenance
from novacron.cluster.state.voters.exit_reason import describe_exit
from tests.cluster.cluster import TrustNode
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.waiting import DEADLINE, until


def accepts(voter: StateNode, peer: TrustNode) -> bool:
    """Whether the voter's etcd answers on its peer port to the certificate of *peer*."""
    context = ssl.create_default_context(cafile=peer.directory.pki / "ca.pem")
    context.load_cert_chain(peer.directory.pki / "node.pem")
    url = urlsplit(voter.service.eligibility.url)
    with (
        contextlib.suppress(OSError),
        socket.create_connection((url.hostname, url.port), timeout=2) as plain,
        context.wrap_socket(plain, server_hostname=url.hostname) as secured,
    ):
        secured.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        return secured.recv(100).startswith(b"HTTP/1.0 200")
    return False


async def until_refused(voter: StateNode, revoked: TrustNode, *, but: TrustNode) -> None:
    """Wait until the voter refuses *revoked* while it accepts *but*."""

    def look() -> bool:
        return accepts(voter, but) and not accepts(voter, revoked) and accepts(voter, but)

    with trio.fail_after(DEADLINE):
        while not await trio.to_thread.run_sync(look):
            await trio.sleep(0.1)


@pytest.mark.slow
async def test_three_voters_refuse_other_nodes_and_follow_new_addresses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One test: three voters take their time to come about."""
    monkeypatch.setattr(addresses, "CHECK_INTERVAL_SECONDS", 0.5)
    monkeypatch.setattr(maintenance, "RESTART_STAGGER_SECONDS", 1.0)
    async with state_nodes(tmp_path, 3) as nodes, trio.open_nursery() as nursery:
        first, second, third = nodes
        await until(lambda: (k := first.service.voter_list.current) and len(k.nodes) == 3)
        # A valid certificate of a node that does not vote.
        (tmp_path / "n4").mkdir()
        other = TrustNode(4, tmp_path / "n4")
        await other.join(first.trust)
        await until_refused(first, other, but=second.trust)
        await other.start(nursery, second.trust, third.trust)
        for node in (second, third):
            await until_refused(node, other, but=first.trust)
        await other.stop()
        # etcd 3.6 reads nothing but DER; older ones would not show the difference.
        assert x509.load_der_x509_crl(first.service.voter.deny_list.path.read_bytes())

        written = await first.service.store.put("a", b"1")
        with monkeypatch.context() as patch:
            patch.setattr(addresses.PeerUrlUpdater, "follow_address_changes", skip_check)
            await move_all(nodes)
        await until(lambda: any(node.service.voter.uses_proxy for node in nodes))
        await until(lambda: not any(node.service.voter.proxy for node in nodes))
        await until(lambda: not any(node.service.voter.uses_proxy for node in nodes))
        for node in nodes:
            # Of the same epoch: nothing was forced.
            assert await node.service.store.get("a", within=DEADLINE) == ("a", b"1", written)

        await first.trust.revoke(third.trust)
        await until_refused(second, third.trust, but=first.trust)
        await second.service.store.put("b", b"written")
        nursery.cancel_scope.cancel()


async def skip_check(*_: object) -> None:
    await trio.lowlevel.checkpoint()


async def move_all(nodes: list[StateNode]) -> None:
    """Leave each etcd with addresses of the past, for itself and for the others."""
    leader = await until(lambda: next((n for n in nodes if n.service.reconciler.is_leader), None))
    for node in sorted(nodes, key=lambda node: node is leader):
        seating = node.service.voter.member_config
        # This host too, but no certificate is for it. etcd uses no proxy for 127.0.0.0/8.
        url = seating.url.replace("127.0.0.1", "0.0.0.0")
        await set_peer_url(leader.service.voter.member, seating.id, url)
    urls = [node.service.voter.member_config.url for node in nodes]
    # The ports rotate too. A starting etcd replays its log, and would reach its peers at their
    # first addresses if those were still right.
    for node, url in zip(nodes, [*urls[1:], urls[0]], strict=True):
        voter = node.service.voter
        await voter.stop()
        await voter.save_config(
            voter.member_config._replace(url=url.replace("127.0.0.1", "127.0.0.9"))
        )
    for node in nodes:
        node.restart_voter()


async def set_peer_url(member: Member, id: int, url: str) -> None:
    with trio.fail_after(DEADLINE):
        while url not in [row.peer_url for row in await member.seats()]:
            # Raft drops a change that follows another closely.
            with contextlib.suppress(StateError):
                await member.update_peer_url(id, url)


async def test_the_status_says_why_etcd_cannot_start(tmp_path: Path) -> None:
    async with state_nodes(tmp_path, 1) as (first,), trio.open_nursery() as nursery:
        url = urlsplit(await until(lambda: first.service.eligibility.url))
        (tmp_path / "n2").mkdir()
        second = StateNode(2, tmp_path / "n2")
        await second.trust.join(first.trust)
        with socket.create_server((url.hostname, url.port)):
            await second.start(nursery, first)
            await until(lambda: first.service.health_problem and second.service.voter_list.current)
            for node in (first, second):
                why = (await build_cluster_status(node.service))["why"]
                assert "failing: exit status 1" in why
                assert "address already in use" in why
        await until(
            lambda: first.service.active_file is None and not first.service.status_report().failure
        )
        assert "failing" not in (await build_cluster_status(first.service))["why"]
        await second.stop()


@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("--removed-flag=1", "flag provided but not defined: -removed-flag"),
        ("--election-timeout=1", "--election-timeout[1ms] should be at least"),
    ],
)
def test_the_reason_is_taken_from_the_last_run_alone(
    tmp_path: Path, flag: str, reason: str
) -> None:
    log = tmp_path / "etcd.log"
    offset = log.write_text('{"level":"fatal","msg":"of an earlier run"}\n')
    with log.open("ab") as file:
        argv = ["etcd", "--logger=zap", "--log-level=warn", flag]
        status = subprocess.run(
            argv, cwd=tmp_path, stderr=file, check=False, timeout=DEADLINE
        ).returncode
    assert reason in describe_exit(status, log, offset)
    assert describe_exit(-9, log, offset) == "killed by signal 9"


def test_a_child_ends_with_its_parent() -> None:
    child = [sys.executable, "-I", "-S", exec_child.__file__]
    script = '"$@" $$ /bin/sh -c "echo started; exec sleep 600" & wait'
    with subprocess.Popen(
        ["/bin/sh", "-c", script, "sh", *child], stdout=subprocess.PIPE, start_new_session=True
    ) as parent:
        try:
            assert parent.stdout is not None
            assert parent.stdout.readline() == b"started\n"
            parent.kill()
            # The pipe is closed when the child is gone too.
            assert parent.communicate(timeout=DEADLINE)[0] == b""
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(parent.pid, signal.SIGKILL)


def test_a_child_whose_parent_has_died_already_is_not_started() -> None:
    argv = [sys.executable, exec_child.__file__, str(os.getpid() + 1), "/bin/echo", "started"]
    done = subprocess.run(argv, capture_output=True, check=False, timeout=DEADLINE)
    assert (done.returncode, done.stdout) == (1, b"")
