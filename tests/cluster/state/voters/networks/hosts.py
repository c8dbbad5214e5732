"""Real nodes in network namespaces, each with a cable to two switches."""

from __future__ import annotations

import contextlib
import json
import signal
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import trio

from bench.harness import ROOT, child_environment
from bench.lab.netns import Lab, Namespace
from bench.nodes.authority import Authority
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine
from novacron.cluster.state.etcd.member import Member
from tests.integration.fork_server import Fork
from tests.waiting import DEADLINE, until

SUBNETS = {"first": "10.1.0.", "second": "10.2.0."}
ETCD_PORT = 7404


class Host:
    """A node, and a client that writes through the node's own etcd alone."""

    def __init__(self, lab: Lab, switches: Namespace, root: Path, number: int, ca: Authority):
        self.name, self.id = f"n{number}", str(uuid.uuid4())
        self.root, self.namespace = root / self.name, lab.namespace(self.name)
        self.addresses = {network: f"{subnet}{number}" for network, subnet in SUBNETS.items()}
        self.etcd_directory = self.root / "data" / "state" / "etcd"
        self.member = Member(Address(f"unix:{self.etcd_directory}/client:1"))
        engine = EtcdEngine(self.member)
        self.store = StateClient(f"test-{number}", lambda: [engine])
        self._switches = switches
        self._process: Fork | None = None
        for network, address in self.addresses.items():
            port = network + self.name
            switches.configure(
                f"link add {port} type veth peer name {network} netns {self.namespace.name}",
                f"link set {port} master {network} up",
            )
            self.namespace.configure(
                f"address add {address}/24 dev {network}", f"link set {network} up"
            )
        self.root.mkdir()
        certificate, key = ca.issue(
            f"urn:novacron:node:{self.id}", self.addresses["first"], "127.0.0.1"
        )
        for name, content in (("ca.pem", ca.certificate), ("node.pem", certificate), ("key", key)):
            (self.root / name).write_bytes(content)
            (self.root / name).chmod(0o600)
        self.configure(None)

    def configure(self, second_address: str | None) -> None:
        """Write the configuration, and have a running node reload it."""
        is_first = self.name == "n1"
        settings = {
            "system": {"name": self.name, "node_id": self.id, "data_dir": str(self.root / "data")},
            "security": {
                "ca_certificate": str(self.root / "ca.pem"),
                "certificate": str(self.root / "node.pem"),
                "private_key": f"file:{self.root / 'key'}",
            },
            "network": {
                "listen_address": "0.0.0.0",
                "advertise_address": f"{self.addresses['first']}:7401",
                "port": 7401,
                **({"second_address": second_address} if second_address else {}),
                "seeds": [] if is_first else [f"{SUBNETS['first']}1:7401"],
            },
            "dwcp": {"ass": {"founder": is_first, "port": ETCD_PORT}},
            "resources": {"enforce": "warn"},
        }
        (self.root / "node.json").write_text(json.dumps(settings))
        if self._process is not None:
            self._process.send_signal(signal.SIGHUP)

    def start(self) -> None:
        command = ["novacron.boot", "--config", str(self.root / "node.json")]
        environment = child_environment(HOME=str(self.root))
        with (self.root / "node.log").open("ab") as log, self.namespace.entered():
            self._process = Fork(command, (subprocess.DEVNULL, log, log), cwd=ROOT, env=environment)

    async def run(self, *arguments: str) -> str:
        """Run a command of novacron on this host, and return what it prints."""
        command = [sys.executable, "-m", "novacron", *arguments, f"--config={self.root}/node.json"]
        with self.namespace.spawn(
            command,
            cwd=ROOT,
            env=child_environment(HOME=str(self.root)),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as process:
            printed, _ = await trio.to_thread.run_sync(process.communicate)
        assert process.returncode == 0, printed
        return printed.decode()

    def kill(self) -> None:
        if self._process is not None:
            self._process.close()

    async def stop(self) -> None:
        process, self._process = self._process, None
        assert process is not None
        process.terminate()
        await until(lambda: process.poll() is not None, every=0.1)
        await self.member.aclose()

    def cut(self, network: str) -> None:
        """Drop all frames of this host's link, which keeps its carrier."""
        self._switches.configure(f"link set {network}{self.name} nomaster")

    def mend(self, network: str) -> None:
        self._switches.configure(f"link set {network}{self.name} master {network}")

    def etcd_networks(self) -> set[str]:
        """The networks on which this host has dialled etcd's port of another."""
        peers = [flow.peer[0] for flow in self.namespace.flows() if flow.peer[1] == ETCD_PORT]
        return {
            network
            for network, subnet in SUBNETS.items()
            if any(peer.startswith(subnet) and peer != self.addresses[network] for peer in peers)
        }

    async def is_leader(self) -> bool:
        status = await self.member.get_etcd_status()
        return status.id == status.leader

    async def wait_for_voters(self, count: int) -> None:
        """Wait until this node's etcd is one of *count* voters, and commits."""
        with trio.fail_after(DEADLINE):
            while True:
                with contextlib.suppress(StateError), trio.move_on_after(5):
                    if sum(not row.learner for row in await self.member.seats()) == count:
                        await self.store.put(f"test/{self.name}", b"")
                        return
                await trio.sleep(0.2)


async def find_leader(hosts: Sequence[Host]) -> Host:
    with trio.fail_after(DEADLINE):
        while True:
            for host in hosts:
                if await host.is_leader():
                    return host
            await trio.sleep(0.1)


async def until_etcd_uses(network: str, hosts: Sequence[Host]) -> None:
    await until(lambda: all(host.etcd_networks() == {network} for host in hosts), every=0.5)


@contextlib.asynccontextmanager
async def three_voters(root: Path) -> AsyncIterator[list[Host]]:
    """Three voters that have no second address yet."""
    with Lab() as lab:
        switches, ca = lab.namespace("switches"), Authority()
        for network in SUBNETS:
            switches.configure(f"link add name {network} type bridge", f"link set {network} up")
        hosts = [Host(lab, switches, root, number, ca) for number in (1, 2, 3)]
        try:
            for host in hosts:
                host.start()
            for host in hosts:
                await host.wait_for_voters(3)
            yield hosts
        finally:
            for host in hosts:
                host.kill()
                await host.member.aclose()
