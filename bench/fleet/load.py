"""Puts the load of many hosts on one real voter, and times the list of VMs and a fail-over."""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import ssl
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import trio

from bench.backends.rest_load import CALL_TIMEOUT_SECONDS, admin_token
from bench.fleet.etcd_usage import etcd_of, etcd_status
from bench.fleet.peer import Voter
from bench.fleet.peer_host import Template
from bench.fleet.peers import POOL, PeerPlan, PeerProcess
from bench.fleet.real_nodes import LOST_NODE, count_lease_warnings, read_logs, wait_steady
from bench.harness import BenchError, print_progress
from bench.nodes.loopback_cluster import (
    NODE_COUNT,
    STOPPED_VM,
    LoopbackCluster,
    tree_cpu_seconds,
    wait_until,
)
from bench.nodes.node import BootedNode, cpu_seconds
from novacron.cluster.fence.core import LEASE_SECONDS
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.etcd.engine import EtcdEngine
from novacron.cluster.state.store import Entry
from novacron.config import data_directory_for
from novacron.config.loading import load
from novacron.data_directory import DataDirectory
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.storage.images.records import IMAGE_USES
from novacron.parsing.address import split_address
from novacron.security.keys.keyring import Keyring
from novacron.security.pki.authority import Authority
from novacron.security.pki.inspection import as_pem, generate_p256_key, serialize_private_key
from novacron.units import MIB

PROJECT = "team"
"""Has one VM on each peer."""
LISTS_PER_RUN = 7
PAUSE_SECONDS = 0.3
"""Between two lists; no divisor of the nodes' periods, so that the lists meet all their work."""
FAILOVER_DEADLINE_SECONDS = 120.0
POWER_ON_DEADLINE_SECONDS = 1200.0
POWER_ON_POLL_SECONDS = 2.0
_TEMPLATE = "original-vm"


class FleetPlan(NamedTuple):
    hosts: int
    """With the three voters."""
    vms: int
    failover_hosts: int
    """That many peers have fail-over VMs."""
    at_once: bool
    """Whether the peers start, and claim their VMs, without waiting for each other."""


def measure_load(root: Path, fleet: FleetPlan, runs: int, window_seconds: float) -> dict[str, Any]:
    hosts, vms, failover_hosts, at_once = fleet
    (pool := root / "pool").mkdir(parents=True)
    with LoopbackCluster(root, {"pools": {POOL: str(pool)}, "shared_pools": [POOL]}) as cluster:
        print_progress(
            f"three voters, and {hosts - NODE_COUNT} peers with {vms // hosts} VMs each\n"
        )
        plans = _form(cluster, root, hosts, vms // hosts, failover_hosts)
        with PeerProcess() as peers:
            loaded = _Load(cluster, peers, vms)
            loaded.start(plans, pool, at_once=at_once)
            for _ in range(runs):
                loaded.measure_idle(window_seconds)
            loaded.measure_lists(runs, project_vms=len(plans))
            warnings = loaded.lease_warnings()
            for plan in plans[:runs]:
                print_progress(f"{plan.name} dies\n")
                loaded.measure_failover(plan)
            return loaded.result(hosts, warnings)


def measure_power_cut(root: Path, hosts: int, vms: int, spread_seconds: float) -> dict[str, Any]:
    """All peers' VMs have fail-over. Raises BenchError if one gets a new owner."""
    (pool := root / "pool").mkdir(parents=True)
    with LoopbackCluster(root, {"pools": {POOL: str(pool)}, "shared_pools": [POOL]}) as cluster:
        plans = _form(cluster, root, hosts, vms // hosts, hosts)
        with PeerProcess() as peers:
            loaded = _Load(cluster, peers, vms)
            loaded.start(plans, pool, at_once=True)
            peers.raise_priority()
            print_progress("the power is cut\n")
            return {"power_cut": {"hosts": hosts, **loaded.cut_power(spread_seconds)}}


def _form(
    cluster: LoopbackCluster, root: Path, hosts: int, each: int, failover_hosts: int
) -> list[PeerPlan]:
    """Start the voters with their share of the VMs, and get a certificate for each peer."""
    cluster.form()
    cluster.seed([each] * NODE_COUNT)
    cluster.delete_templates()
    cluster.call(0, "POST", "projects", {"name": PROJECT})
    plans = []
    with _authority_of(cluster.homes[0]) as authority:
        for number in range(hosts - NODE_COUNT):
            id, name = str(uuid.uuid4()), f"peer-{number}"
            key = generate_p256_key()
            certificate = authority.certify(key.public_key(), id, (), 30, time.time(), 60)
            (pki := root / name).mkdir(0o700)
            (pki / "node.pem").write_bytes(serialize_private_key(key) + as_pem(certificate))
            shutil.copy(authority.path, pki)
            # The hosts' names interleave in a sorted list, as they do after placement.
            names = [f"{PROJECT}_vm-{number}", *(f"vm-{one}-{number}" for one in range(1, each))]
            plans.append(PeerPlan(id, name, str(pki), names, number < failover_hosts))
    return plans


@contextlib.contextmanager
def _authority_of(home: Path) -> Iterator[Authority]:
    """Open the benchmark's own CA: a join for each peer would wait for the disk for a minute."""
    settings = load([home / "node.json"], environ={}).settings
    directory = data_directory_for(settings)
    with contextlib.closing(Keyring.from_settings(settings.security, directory)) as keyring:
        keyring.open()
        yield Authority(directory, keyring, settings.security.ca_days)


class _Load:
    def __init__(self, cluster: LoopbackCluster, peers: PeerProcess, vms: int) -> None:
        self._cluster, self._peers, self._vms = cluster, peers, vms
        self._samples: dict[str, list[float]] = defaultdict(list)
        self._node = cluster.nodes[0]
        self._node_id = cluster.call(0, "GET", "nodes")["nodes"][0]["node_id"]
        self._earlier_warnings = self._late_lists = 0

    def start(self, plans: Sequence[PeerPlan], pool: Path, *, at_once: bool) -> None:
        cluster = self._cluster
        template = self._create_template(pool)
        voters = [
            Voter(cluster.call(number, "GET", "nodes")["nodes"][0]["node_id"], node.address("peer"))
            for number, node in sorted(cluster.nodes.items())
        ]
        for number in range(1, NODE_COUNT):
            cluster.call(number, "POST", "node/cordon", {})
        self._peers.order("start", plans, voters, template, at_once)
        cluster.run_task(0, "DELETE", f"vms/{_TEMPLATE}")
        protected = sum(len(plan.vm_names) for plan in plans if plan.fails_over)

        def are_all_owned() -> bool:
            if self._peers.process.poll() is not None:
                raise BenchError("the peers failed while they claimed their VMs")
            return len(self._read(OWNER_PREFIX)) == protected

        wait_until(are_all_owned, "the owners of the VMs")
        wait_until(lambda: len(self._read(VMS.prefix)) == self._vms, "the records of all VMs")
        wait_steady(cluster)
        self._earlier_warnings = self.lease_warnings()

    def _create_template(self, pool: Path) -> Template:
        cluster, node_name = self._cluster, self._cluster.homes[0].name
        body = {**STOPPED_VM, "name": _TEMPLATE, "pool": POOL, "on_node_loss": "restart"}
        cluster.run_task(0, "POST", f"nodes/{node_name}/vms", body)
        wait_until(lambda: bool(self._read(SPEC_PREFIX)), "the VM's fail-over")
        [summary] = (vm for vm in cluster.call(0, "GET", "vms")["vms"] if vm["name"] == _TEMPLATE)
        id = summary["id"]
        [record], [description] = self._read(VMS.prefix + id), self._read(SPEC_PREFIX + id)
        [use] = (one for one in self._read(IMAGE_USES.prefix) if id in one.key)
        return Template(
            id=id,
            name=_TEMPLATE,
            node_id=self._node_id,
            node_name=node_name,
            summary=json.dumps(summary),
            record=record.value.decode(),
            description=description.value.decode(),
            image_use_key=use.key.removeprefix(IMAGE_USES.prefix),
            image_use=use.value.decode(),
            pool_directory=str(pool),
        )

    def _read(self, prefix: str) -> Sequence[Entry]:
        async def read() -> Sequence[Entry]:
            async with _state_of(self._node) as store:
                return (await store.list(prefix, within=CALL_TIMEOUT_SECONDS)).entries

        return trio.run(read)

    def _cpu_seconds(self) -> dict[str, float]:
        pids = [node.process.pid for _, node in sorted(self._cluster.nodes.items())]
        node = cpu_seconds(pids[0])
        return {
            "node": node,
            "etcd": tree_cpu_seconds(pids[0]) - node,
            "other_voters": sum(map(tree_cpu_seconds, pids[1:])),
            "peers": cpu_seconds(self._peers.process.pid),
        }

    @contextlib.contextmanager
    def _sampling_cpu(self, name: str, scale: float | None = None) -> Iterator[None]:
        """Sample each process's CPU seconds times *scale*; by default, in percent of a core."""
        began, before = time.monotonic(), self._cpu_seconds()
        yield
        scale = scale or 100 / (time.monotonic() - began)
        for who, seconds in self._cpu_seconds().items():
            self._samples[name.format(who)].append((seconds - before[who]) * scale)

    def measure_idle(self, seconds: float) -> None:
        revision = etcd_status(self._node).revision
        with self._sampling_cpu("{}_percent"):
            time.sleep(seconds)
        writes = etcd_status(self._node).revision - revision
        self._samples["etcd_writes_per_second"].append(writes / seconds)

    def measure_lists(self, runs: int, project_vms: int) -> None:
        samples = self._samples
        # A node has one first list, so each voter gives a sample.
        samples["list_first_ms"] = [self._list(node)[0] for node in self._cluster.nodes.values()]
        for run in range(runs):
            print_progress(f"lists, {run + 1} of {runs}\n")
            whole = [self._list(self._node) for _ in range(LISTS_PER_RUN)]
            samples["list_10000_ms"].append(median(ms for ms, _ in whole))
            samples["list_slowest_ms"].append(max(ms for ms, _ in whole))
            samples["list_parsed_ms"].append(median(ms for _, ms in whole))
            of_project = [self._list(self._node, project_vms)[0] for _ in range(LISTS_PER_RUN)]
            samples["list_project_ms"].append(median(of_project))
            self._peers.order("edit")
            samples["list_changed_ms"].append(self._list(self._node, edits=run + 1)[0])
            began = time.monotonic()
            table = self._cluster.run_cli(0, "vm", "list")
            samples["list_command_ms"].append(1000 * (time.monotonic() - began))
            if table.count("\n") < self._vms:
                raise BenchError(f"vm list printed too few lines, ending with: {table[-500:]}")

    def _list(self, node: BootedNode, project_vms: int = 0, edits: int = 0) -> tuple[float, float]:
        """List all VMs, or the project's; return the ms until the last byte, and until parsed."""
        time.sleep(0.0 if edits else PAUSE_SECONDS)
        seconds, body = _get(
            node, "cluster/vms", {"novacron-project": PROJECT} if project_vms else {}
        )
        began = time.monotonic()
        listing = json.loads(body)
        parse_seconds = time.monotonic() - began
        # A node that is too slow makes a slow sample. Its VMs must be there all the same.
        is_late = any(one["status"] != "up" for one in listing["nodes"])
        self._late_lists += is_late
        vms = [*listing["vms"], *listing["elsewhere"]]
        ids = {vm["id"] for vm in vms if is_late or vm["state"] != "unknown"}
        if not len(vms) == len(ids) == (project_vms or self._vms):
            raise BenchError(f"the list has {len(ids)} VMs, not {project_vms or self._vms}")
        edited = sum(vm["tags"] == [f"edit-{edits + 1}"] for vm in vms)
        if edits and not is_late and edited != len(listing["nodes"]) + 1 - NODE_COUNT:
            raise BenchError("the list lacks changes that were made before it")
        if not project_vms:
            self._samples["list_mib"] = [len(body) / MIB]
        return 1000 * seconds, 1000 * (seconds + parse_seconds)

    def measure_failover(self, plan: PeerPlan) -> None:
        first, last = trio.run(self._kill_and_watch_owners, plan)
        self._samples["failover_first_vm_decided_s"].append(first)
        self._samples["failover_100_vms_decided_s"].append(last)

        def has_adopted_all() -> bool:
            own = {vm["name"] for vm in self._cluster.call(0, "GET", "vms")["vms"]}
            return own.issuperset(plan.vm_names)

        wait_until(has_adopted_all, "the node to list the VMs that it took over")

    async def _kill_and_watch_owners(self, plan: PeerPlan) -> tuple[float, float]:
        """Return the seconds from the end of the lease to the first and the last new owner."""
        async with _state_of(self._node) as store:
            revision = (await store.list(OWNER_PREFIX)).revision
            heartbeat_at, ids = self._peers.order("kill", plan.name)
            lease_end, left, times = heartbeat_at + LEASE_SECONDS, set(ids), []
            async with store.watch(OWNER_PREFIX, revision) as watch:
                await trio.sleep(max(0.0, lease_end - time.monotonic() - 1))
                with self._sampling_cpu("failover_{}_cpu_s", 1):
                    with trio.move_on_after(FAILOVER_DEADLINE_SECONDS):
                        while left:
                            for key, owner, _ in await watch.next():
                                if owner == self._node_id.encode():
                                    left.discard(key.removeprefix(OWNER_PREFIX))
                                    times.append(time.monotonic() - lease_end)
        if left:
            raise BenchError(
                f"{len(left)} VMs have no new owner after {FAILOVER_DEADLINE_SECONDS:g} s"
            )
        return times[0], times[-1]

    def cut_power(self, spread_seconds: float) -> dict[str, Any]:
        cluster, owners = self._cluster, set(self._read(OWNER_PREFIX))
        self._peers.order("switch_off")
        cluster.kill()
        for number in range(NODE_COUNT):
            cluster.start_node(number)
        self._node = cluster.nodes[0]
        began, warnings = time.monotonic(), self.lease_warnings()
        self._peers.order("switch_on", spread_seconds)
        while starting := self._peers.order("count_starting"):
            if time.monotonic() - began > POWER_ON_DEADLINE_SECONDS:
                raise BenchError(f"{starting} peers have not come back from the power cut")
            time.sleep(POWER_ON_POLL_SECONDS)
        seconds = time.monotonic() - began
        if taken := owners.difference(self._read(OWNER_PREFIX)):
            raise BenchError(f"{len(taken)} VMs were taken from living hosts")
        return {
            "vms_kept": len(owners),
            "reports_of_lost_nodes": sum(log.count(LOST_NODE) for log in read_logs(cluster)),
            "all_up_s": round(seconds, 1),
            "lease_warnings": self.lease_warnings() - warnings,
        }

    def lease_warnings(self) -> int:
        of_peers: int = self._peers.order("counts")["lease_warnings"]
        return count_lease_warnings(self._cluster) + of_peers - self._earlier_warnings

    def result(self, hosts: int, warnings: int) -> dict[str, Any]:
        found = {name: round(median(values), 2) for name, values in self._samples.items()}
        # Each voter rightly reports each dead peer.
        expected = NODE_COUNT * len(self._samples["failover_100_vms_decided_s"])
        return {
            "list_10000_ms": found.pop("list_10000_ms"),
            "failover_100_vms_decided_s": found.pop("failover_100_vms_decided_s"),
            "load": {
                "hosts": hosts,
                "vms": self._vms,
                **found,
                "etcd_mib": round(etcd_status(self._node).bytes / MIB, 1),
                "node_mib": round(self._node.resident_mib()),
                "lists_with_unknown_nodes": self._late_lists,
                "lease_warnings": warnings,
                "failover_lease_warnings": max(0, self.lease_warnings() - warnings - expected),
                "unserved_calls": dict(self._peers.order("counts")["unserved"]),
                "samples": {
                    name: [round(one, 2) for one in of] for name, of in self._samples.items()
                },
            },
        }


@contextlib.asynccontextmanager
async def _state_of(node: BootedNode) -> AsyncIterator[StateClient]:
    """Read from the node's etcd itself, so that a busy node does not delay what is seen."""
    member = etcd_of(node)
    engine = EtcdEngine(member)
    try:
        yield StateClient("bench", lambda: [engine])
    finally:
        await member.aclose()


def _get(node: BootedNode, path: str, headers: Mapping[str, str]) -> tuple[float, bytes]:
    """Return the seconds from connecting until the response's last byte, and its body."""
    context = ssl.create_default_context(cafile=DataDirectory(node.data_dir).pki / "ca.pem")
    headers = {**headers, "authorization": f"Bearer {admin_token(node.data_dir)}"}
    host, port = split_address(node.address("rest"))
    connection = http.client.HTTPSConnection(
        host, port, timeout=CALL_TIMEOUT_SECONDS, context=context
    )
    with contextlib.closing(connection):
        began = time.monotonic()
        connection.request("GET", f"/api/v1/{path}", headers=headers)
        response = connection.getresponse()
        body = response.read()
        seconds = time.monotonic() - began
    if response.status != 200:
        raise BenchError(f"GET {path}: {response.status} {body[:500]!r}")
    return seconds, body
