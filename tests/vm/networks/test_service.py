"""The network service as a process of its own, asked as a node asks it."""

from __future__ import annotations

import os
import pwd
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from novacron import __version__
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.networks import client, messages
from novacron.vm.networks.client import NetworkServiceClient
from novacron.vm.networks.tap import name_of
from novacron.vm.privileged import packets
from tests.integration.node_process import DEADLINE
from tests.vm.networks.links import add_bridge, service, taps

pytestmark = pytest.mark.usefixtures("own_network")

BR0 = ("--set", "vm.bridges=[br0]")


@pytest.fixture
def path(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """For the socket, where other users can reach it."""
    monkeypatch.setattr(client, "RESTART_WAIT_SECONDS", DEADLINE)
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        yield Path(directory) / "socket"


@contextmanager
def as_user(name: str) -> Iterator[None]:
    os.seteuid(pwd.getpwnam(name).pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)


async def test_a_tap_belongs_to_who_asked_for_it_and_outlives_the_service(path: Path) -> None:
    add_bridge("br0")
    network = NetworkServiceClient(path)
    with service(path, *BR0):
        first = await network.open_tap("br0")
    with service(path, *BR0):
        second = await network.open_tap("br0")
        assert (await network.ping())[:2] == (__version__, ["br0"])
        assert [tap["master"] for tap in taps()] == ["br0", "br0"]
        os.close(first)
        os.close(second)
        assert taps() == []


@pytest.mark.parametrize("queues", [1, 2, 255])
async def test_a_tap_on_a_bridge_has_the_queues_that_were_asked_for(
    path: Path, queues: int
) -> None:
    add_bridge("br0")
    add_bridge("br1")
    network = NetworkServiceClient(path)
    with service(path, *BR0):
        for bridge, count in ("br1", queues), ("br0", 0), ("br0", 256):
            with pytest.raises(VmInvalidError):
                await network.open_queues(bridge, count)
        port = await network.open_queues("br0", queues)
        [found] = taps()
        assert found["master"] == "br0"
        assert [name_of(descriptor) for descriptor in port.taps] == [found["ifname"]] * queues
        assert len(port.vhosts) in (0, queues)
        for descriptor in port.taps + port.vhosts:
            os.close(descriptor)
        await network.ping()  # The service has closed its own copies.
        assert taps() == []


async def test_only_the_nodes_user_is_served(path: Path) -> None:
    add_bridge("br0")
    network = NetworkServiceClient(path)
    with service(path, *BR0):
        await network.ping()
        with as_user("daemon"):
            os.close(await network.open_tap("br0"))
        with as_user("nobody"), pytest.raises(VmUnavailableError, match="denied access"):
            await network.open_tap("br0")
        assert taps() == []


async def test_the_service_goes_by_the_configuration_as_it_is_now(path: Path) -> None:
    add_bridge("br0")
    add_bridge("private0")
    network, file = NetworkServiceClient(path), path.with_name("novacron.yaml")
    file.write_text("vm: {bridges: [br0]}")
    with service(path, "--log-level", "debug", "--last-known-good", "--config", str(file)):
        with pytest.raises(VmInvalidError) as refused:
            await network.open_tap("private0")
        assert (refused.value.key, taps()) == ("vm.bridges", [])

        file.write_text("vm: {bridges: [private0]}\napi: {port: wrong, misspelled: 1}")
        os.close(await network.open_tap("private0"))

        for broken in ("vm: {bridges: [private0", "vm: {bridges: [[private0]]}"):
            file.write_text(broken)
            with pytest.raises(VmUnavailableError) as unknown:
                await network.open_tap("private0")
            assert unknown.value.key == "vm.bridges"

        file.unlink()
        with pytest.raises(VmUnavailableError, match=str(file)):
            await network.ping()


async def test_the_environment_names_bridges_as_it_does_for_the_node(path: Path) -> None:
    with service(path, NOVACRON_VM__BRIDGES="br0,br1"):
        assert (await NetworkServiceClient(path).ping()).bridges == ["br0", "br1"]


async def test_a_request_that_is_not_understood_is_refused_and_changes_nothing(path: Path) -> None:
    add_bridge("br0")
    network = NetworkServiceClient(path)
    with service(path, *BR0):
        await network.ping()
        for packet in (
            b"\xff",
            b"[]",
            b"[" * 50_000,
            b'{"kind": "of a later release"}',
            b'{"kind": "open_tap"}',
            b'{"kind": "open_tap", "bridge": ["br0"]}',
            b'{"kind": "open_tap", "bridge": "br0", "vlan": 20}',
        ):
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
                connection.connect(str(path))
                connection.send(packet)
                with pytest.raises(VmUnavailableError, match="does not understand"):
                    messages.decode_response(connection.recv(packets.MAX_MESSAGE_BYTES))
        # A client that leaves before the response leaves no tap.
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
            connection.connect(str(path))
            connection.send(messages.encode_request(messages.OpenTap("br0")))
        await network.ping()
        assert taps() == []


async def test_a_service_that_does_not_run_is_named(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "RESTART_WAIT_SECONDS", 0)
    with pytest.raises(VmUnavailableError) as caught:
        await NetworkServiceClient(path).ping()
    assert caught.value.key == "vm.network_service"
    assert messages.UNIT in caught.value.remedy
