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
from cryptography import x509

from novacron.cluster.state.status import describe
from novacron.cluster.state.voters import exec_child
from novacron.cluster.state.voters.exit_reason import describe_exit
from tests.cluster.cluster import TrustNode
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.network.conftest import until


def accepts(voter: StateNode, peer: TrustNode) -> bool:
    """Whether the voter's etcd answers on its peer port to the certificate of *peer*."""
    context = ssl.create_default_context(cafile=peer.directory.pki / "ca.pem")
    context.load_cert_chain(peer.directory.pki / "node.pem")
    url = urlsplit(voter.service.ability.url)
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

    with trio.fail_after(60):
        while not await trio.to_thread.run_sync(look):
            await trio.sleep(0.1)


@pytest.mark.slow
async def test_three_voters_refuse_revoked_peers_and_keep_their_quorum(tmp_path: Path) -> None:
    async with state_nodes(tmp_path, 3) as nodes:
        first = nodes[0]
        # Two hosts that have joined, and never run. The first list reaches etcd with its start.
        for name in ("n4", "n5"):
            (tmp_path / name).mkdir()
        early, late = (TrustNode(number, tmp_path / f"n{number}") for number in (4, 5))
        for host in (early, late):
            await host.join(first.trust)
        await first.trust.revoke(early)
        await until(lambda: (k := first.service.keepers.current) and len(k.nodes) == 3)
        for node in nodes:
            await until_refused(node, early, but=late)
        await first.trust.revoke(late)
        for node in nodes:
            await until_refused(node, late, but=first.trust)
            # etcd 3.6 reads nothing but DER; older ones would not show the difference.
            given = (node.service.voter.directory / "crl.der").read_bytes()
            assert len(x509.load_der_x509_crl(given)) == 2
            await node.service.store.put(node.id, b"written")


async def test_the_status_says_why_etcd_cannot_start(tmp_path: Path) -> None:
    async with state_nodes(tmp_path, 1) as (first,), trio.open_nursery() as nursery:
        url = urlsplit(await until(lambda: first.service.ability.url))
        (tmp_path / "n2").mkdir()
        second = StateNode(2, tmp_path / "n2")
        await second.trust.join(first.trust)
        with socket.create_server((url.hostname, url.port)):
            await second.start(nursery, first)
            await until(lambda: first.service.trouble and second.service.keepers.current)
            for node in (first, second):
                why = (await describe(node.service))["why"]
                assert "fails: exit status 1" in why
                assert "address already in use" in why
        await until(lambda: first.service.file is None and not first.service.about().failure)
        assert "fails" not in (await describe(first.service))["why"]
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
        status = subprocess.run(argv, cwd=tmp_path, stderr=file, check=False, timeout=60).returncode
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
            assert parent.communicate(timeout=60)[0] == b""
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(parent.pid, signal.SIGKILL)


def test_a_child_whose_parent_has_died_already_is_not_started() -> None:
    argv = [sys.executable, exec_child.__file__, str(os.getpid() + 1), "/bin/echo", "started"]
    done = subprocess.run(argv, capture_output=True, check=False, timeout=60)
    assert (done.returncode, done.stdout) == (1, b"")
