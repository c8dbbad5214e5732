"""Nodes with real records, tasks and disks whose hosts are said to have every network."""

from contextlib import asynccontextmanager
from unittest import mock

import trio

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.networks import nic_publisher, reservations
from novacron.orchestration.networks.records import NETWORKS, NODES, NodeRecord
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.orchestration.networks.survey import NodeSurvey
from tests.orchestration.qemu_host import create, ended, until
from tests.orchestration.sharing import cluster_of


class Hosts:
    """Stands in for the kernels; *findings* overrides a node's survey, by its name."""

    def __init__(self, members):
        self.members, self.findings = members, {}

    async def survey(self, candidate):
        return [
            NodeSurvey(Node(one.name, one.name), True, **{"mtu": 1500} | self._findings(one))
            for one in self.members
        ]

    def _findings(self, member):
        return self.findings.get(member.name, {})

    async def wait_applied(self, name):
        networks = await self.members[0].service.collections.read_all(NETWORKS)
        for one in self.members:
            problem = self._findings(one).get("problem")
            record = NodeRecord(
                name=one.name,
                vhost_net=self._findings(one).get("vhost_net", False),
                ready=() if problem else tuple(network.id for network in networks.values()),
                problems=dict.fromkeys(networks, problem) if problem else {},
            )
            await one.service.collections.update(NODES, one.name, lambda old, new=record: new)
        for one in self.members:
            await one.service.collections.read(NETWORKS, name)
            for other in self.members:
                await one.service.collections.read(NODES, other.name)


def attach(member, hosts):
    """Let a member that has just booted administer networks on *hosts*, which have no kernel."""
    parts = member.parts
    member.records = parts.network_topology
    member.networks = parts.networks
    parts.networks._hosts, parts.networks._gateways = hosts, None


@asynccontextmanager
async def nodes(names, new_data_directory, tmp_path):
    async with cluster_of(names, new_data_directory, tmp_path) as members:
        hosts = Hosts(members)
        for member in members:
            member.hosts = hosts
            await member.service.collections.synchronized.wait()
            attach(member, hosts)
        # On a slow machine these would leave a release to the background.
        with (
            mock.patch.object(nic_publisher, "SETTLE_SECONDS", 120),
            mock.patch.object(reservations, "PROMISE_SECONDS", 3600),
        ):
            yield members


async def add_network(member, name="backend", subnet="10.20.0.0/24", **more):
    subnets = {"subnets": (subnet,)} if subnet else {}
    return await member.networks.create(CreateNetwork(name=name, **subnets | more))


async def add_vm(member, name, *ips, network="backend", **more):
    wanted = {"nics": [{"network": network, "ips": ips}], "start": False} | more
    return await create(member.parts, name, **wanted)


async def delete_vm(member, name):
    await ended(member.parts, await member.parts.vms.delete(DeleteVm(vm=name), "test"))


def reserved(member):
    """The addresses in the member's replica, by VM name."""
    return {one.vm_name: list(one.addresses) for one in member.records.nics.values()}


async def until_reserved(member, expected):
    await until(lambda: reserved(member) == expected, f"the reservation of {expected}")


async def outcomes(*calls):
    """Run the calls at once, and return the result or the exception of each."""
    found = [None] * len(calls)

    async def run(index):
        try:
            found[index] = await calls[index]()
        except Exception as exc:
            found[index] = exc

    async with trio.open_nursery() as nursery:
        for index in range(len(calls)):
            nursery.start_soon(run, index)
    return found
