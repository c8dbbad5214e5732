"""Three real voters on two networks keep committing, and keep their leases, when a link dies."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest
import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS
from novacron.cluster.fence.heartbeat import Heartbeat
from novacron.cluster.state.errors import StateError
from novacron.pacing import clock
from tests.cluster.state.voters.networks.hosts import (
    ETCD_PORT,
    Host,
    find_leader,
    three_voters,
    until_etcd_uses,
)
from tests.lab.privilege import needs_lab
from tests.waiting import DEADLINE, until

pytestmark = [needs_lab, pytest.mark.slow]


@contextlib.asynccontextmanager
async def leases_kept(hosts: Sequence[Host]) -> AsyncIterator[None]:
    """Renew a lease through each host's etcd, and fail if one runs out."""

    async def renew(heartbeat: Heartbeat) -> None:
        while True:
            await trio.sleep(HEARTBEAT_SECONDS)
            while True:
                with contextlib.suppress(StateError):
                    await heartbeat.send()
                    break

    async def watch(host: Host, heartbeat: Heartbeat) -> None:
        while True:
            assert heartbeat.lease.seconds_left(clock.boot()) > 0, f"{host.name} lost its lease"
            await trio.sleep(0.1)

    async with trio.open_nursery() as nursery:
        for host in hosts:
            heartbeat = Heartbeat(host.store, host.id, lambda: None, prefix="test/lease/")
            await heartbeat.send()
            nursery.start_soon(renew, heartbeat)
            nursery.start_soon(watch, host, heartbeat)
        yield
        nursery.cancel_scope.cancel()


async def all_commit(hosts: Sequence[Host]) -> None:
    for host in hosts:
        await host.store.put(f"test/{host.name}", b"", within=DEADLINE)


async def commit_without(network: str, cut: Sequence[Host], hosts: Sequence[Host]) -> None:
    for host in cut:
        host.cut(network)
    await all_commit(hosts)
    for host in cut:
        host.mend(network)


async def add_second_addresses(hosts: Sequence[Host]) -> None:
    """All at the same moment, as configuration management does."""
    for host in hosts:
        host.configure(host.addresses["second"])
    await until_etcd_uses("second", hosts)


async def test_leases_outlast_each_cut_of_one_network(tmp_path: Path) -> None:
    async with three_voters(tmp_path) as hosts:
        assert [host.etcd_networks() for host in hosts] == [{"first"}] * 3
        # This restarts each etcd. Unlike a node's lease, those below cannot turn to another one.
        await add_second_addresses(hosts)
        async with leases_kept(hosts):
            await commit_without("first", hosts, hosts)
            await commit_without("second", [await find_leader(hosts)], hosts)
            # At once, while etcd has yet to return to the second network.
            await commit_without("first", hosts, hosts)
            await until_etcd_uses("second", hosts)
            await commit_without("second", hosts, hosts)

            for host in hosts:
                host.configure(None)
            await until_etcd_uses("first", hosts)
            await all_commit(hosts)


async def test_a_cable_may_be_pulled_as_soon_as_the_command_says_so(tmp_path: Path) -> None:
    async with three_voters(tmp_path) as hosts:
        said = [
            await hosts[0].run("node", "address", host.name, "--second", host.addresses["second"])
            for host in hosts
        ]
        assert said[0].endswith("until these nodes have a second address: n2, n3\n"), said
        assert said[2].endswith("etcd uses both networks on n1, n2, n3\n"), said
        hosts[2].cut("first")
        await all_commit(hosts)
        hosts[2].mend("first")

        hosts[2].cut("second")
        with trio.fail_after(DEADLINE):
            while True:
                if "not reach n3 over both networks" in await hosts[0].run("node", "address"):
                    break


async def test_a_voter_starts_and_joins_anew_while_its_first_link_is_down(tmp_path: Path) -> None:
    async with three_voters(tmp_path) as hosts:
        await add_second_addresses(hosts)
        *others, last = hosts
        async with leases_kept(others):
            await last.stop()
            last.cut("first")
            # As systemd-networkd does when the carrier is lost.
            address = f"{last.addresses['first']}/24 dev first"
            last.namespace.configure(f"address del {address}")
            last.start()
            await last.wait_for_voters(3)

            last.namespace.configure(f"address add {address}")
            last.mend("first")
            listening = f"{last.addresses['first']}:{ETCD_PORT}"
            await until(lambda: listening in last.namespace.run(["ss", "-ltnH"]), every=0.5)
            await commit_without("second", hosts, hosts)

            old_id = (await last.member.get_etcd_status()).id
            await until_etcd_uses("second", hosts)
            await last.stop()
            last.cut("first")
            shutil.rmtree(last.etcd_directory / "data")
            last.start()
            await last.wait_for_voters(3)
            assert (await last.member.get_etcd_status()).id != old_id
