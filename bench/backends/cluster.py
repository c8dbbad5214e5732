"""Benchmark a three-node cluster while its shared PostgreSQL and Redis servers fail.

All nodes get REST reads and token writes. Meanwhile tokens are created on one node, used on a
second, revoked on a third and retried until rejected. Each server in turn is killed (SIGKILL to all
its processes) and restarted. Finally every acknowledged write is checked in the database.

- `worst_staleness_s`: how long a revoked token worked on another node
- `longest_step_ms`: longest stall of an event loop, including preemption
- `writes_lost`: acknowledged writes missing from the primary
"""

from __future__ import annotations

import argparse
import contextlib
import json
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

from bench.backends.proxied import MAX_STALENESS_SECONDS, Backends
from bench.backends.rest_load import Client, Load, admin_token, count_statuses
from bench.harness import (
    ROOT,
    BenchError,
    child_environment,
    percentile,
    print_progress,
    python_command,
)
from bench.nodes.loop_meter import StallMeter, WorstStall
from bench.nodes.node import BootedNode

NODE_COUNT = 3
_TIMEOUT_SECONDS = 300.0
_POLL_SECONDS = 0.01


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--rounds", type=int, default=3, help="times each server is killed (default: 3)"
    )
    parser.add_argument(
        "--outage", type=float, default=4.0, metavar="S", help="outage duration (default: 4)"
    )
    parser.add_argument(
        "--calm", type=float, default=4.0, metavar="S", help="pause between outages (default: 4)"
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.rounds < 1 or args.outage <= 0 or args.calm <= 0:
        raise BenchError("--rounds must be at least 1, --outage and --calm above 0")
    with tempfile.TemporaryDirectory(prefix="novacron-cluster-") as directory:
        return run_outages(Path(directory), args.rounds, args.outage, args.calm)


def run_outages(directory: Path, rounds: int, outage: float, calm: float) -> dict[str, Any]:
    """Kill and restart each server under load; raise BenchError if the cluster does not recover."""
    directory.chmod(0o755)
    with Backends(directory) as backends, Cluster(backends) as cluster:
        print_progress("cluster of three, two joined by token; ")
        with contextlib.ExitStack() as stack:
            loads = [stack.enter_context(Load(client)) for client in cluster.clients]
            watch = stack.enter_context(_RevocationProbe(cluster))
            recoveries: dict[str, list[float]] = {"postgresql": [], "redis": []}
            time.sleep(calm)
            for number in range(rounds):
                for name, server in (
                    ("postgresql", backends.postgresql),
                    ("redis", backends.redis),
                ):
                    print_progress(f"\n{name} killed ({number + 1} of {rounds}) ")
                    server.kill()
                    time.sleep(outage)
                    server.start()
                    recoveries[name].append(cluster.wait_until_ready())
                    print_progress(f"recovered after {recoveries[name][-1]:.2f} s")
                    time.sleep(calm)
            watch.wait_for_sample()
        print_progress("\n")
        acknowledged = {id for load in loads for id in load.acknowledged}
        stored = set(backends.postgresql.psql("SELECT id FROM api_token").split())
        outcomes = [outcome for load in loads for outcome in load.drain_outcomes()]
        by_path = count_statuses(outcomes)
        writes = by_path["/api/v1/tokens"]
        return {
            "rounds": rounds,
            "outage_s": outage,
            "stated_staleness_s": MAX_STALENESS_SECONDS,
            "calls": len(outcomes),
            "calls_without_answer": sum(count[0] for count in by_path.values()),
            "longest_step_ms": round(max(found.step for found in cluster.stalls()) * 1000, 1),
            "calls_frozen": sum(outcome.seconds >= _HUNG_CALL_SECONDS for outcome in outcomes),
            "slowest_call_s": round(max(outcome.seconds for outcome in outcomes), 3),
            "writes_acknowledged": len(acknowledged),
            "writes_refused": sum(writes.values()) - writes[201],
            "writes_lost": len(acknowledged - stored),
            "revocations": len(watch.staleness),
            "worst_staleness_s": round(max(watch.staleness, default=0.0), 3),
            "median_staleness_s": round(percentile(watch.staleness or [0.0], 0.5), 3),
            "recovery_s": {
                name: {"median": round(percentile(values, 0.5), 3), "worst": round(max(values), 3)}
                for name, values in recoveries.items()
            },
            "statuses": {
                path: {str(status): count for status, count in sorted(found.items())}
                for path, found in sorted(by_path.items())
            },
        }


_HUNG_CALL_SECONDS = 9.5
"""A call this slow was blocked on something that has no timeout of its own."""


class Cluster:
    """A context manager that runs three nodes and raises if one fails to stop."""

    def __init__(self, backends: Backends) -> None:
        self._backends = backends
        self._stack = contextlib.ExitStack()
        self.nodes: list[BootedNode] = []
        self._meters: list[StallMeter] = []
        self.clients: list[Client] = []

    def __enter__(self) -> Cluster:
        with contextlib.ExitStack() as stack:
            first = self._directory(0)
            self._run_cli(0, "pki", "init")
            self._start_node(stack, 0)
            rest = self.nodes[0].address("rest")
            for number in range(1, NODE_COUNT):
                token = self._run_cli(0, "token", "create", "--role", "node", "--ttl", "10m")
                self._directory(number)
                self._run_cli(number, "join", rest, "--token", token.strip())
                self._start_node(stack, number)
            self.authority = authority = first / "data" / "pki" / "ca.pem"
            for number, node in enumerate(self.nodes):
                data = self._directory(number) / "data"
                self.clients.append(
                    Client(node.address("rest"), admin_token(data), authority=authority)
                )
            self.wait_until_ready()
            for meter in self._meters:
                meter.reset()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        if exc_info[0] is None:
            for node in self.nodes:
                node.stop()
        self._stack.close()

    def _directory(self, number: int) -> Path:
        directory = self._backends.directory / f"node-{number}"
        directory.mkdir(exist_ok=True)
        return directory

    def _start_node(self, stack: contextlib.ExitStack, number: int) -> None:
        configuration = self._backends.configuration() | {
            "api": {"tls": "on", "rate_limit": 1_000_000, "rate_burst": 1_000_000},
            "resources": {"enforce": "warn"},
            "network": {"seeds": [node.address("peer") for node in self.nodes]},
        }
        path = self._directory(number) / "node.json"
        path.write_text(json.dumps(configuration))
        meter = StallMeter(self._directory(number) / "meter")
        stack.callback(meter.close)
        self._meters.append(meter)
        data = self._directory(number) / "data"
        node = BootedNode(data, "--config", str(path), module=meter.module)
        self.nodes.append(stack.enter_context(node))

    def stalls(self) -> list[WorstStall]:
        """Return each node's worst event loop stall since the cluster first became ready."""
        return [meter.worst() for meter in self._meters]

    def restart_node(self, number: int) -> BootedNode:
        """Start a stopped node on its existing data directory, with new addresses."""
        path = self._directory(number) / "node.json"
        node = BootedNode(self._directory(number) / "data", "--config", str(path))
        self.nodes[number] = self._stack.enter_context(node)
        return node

    def _run_cli(self, number: int, *arguments: str) -> str:
        command = python_command("-m", "novacron", *arguments)
        data = self._directory(number) / "data"
        result = subprocess.run(
            [*command, "--data-dir", str(data)],
            cwd=ROOT,
            env=child_environment(),
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
        if result.returncode != 0:
            raise BenchError(f"novacron {' '.join(arguments[:2])} failed:\n{result.stderr}")
        return result.stdout

    def wait_until_ready(self) -> float:
        """Wait until every node is ready and not degraded; return the seconds it took.

        Raises BenchError on timeout.
        """
        began = time.monotonic()
        waiting = list(self.clients)
        last: Any = None
        while waiting:
            last = waiting[0].call("GET", "/api/v1/status").document
            if isinstance(last, dict) and last.get("state") == "ready":
                waiting.pop(0)
            elif time.monotonic() - began > _TIMEOUT_SECONDS:
                raise BenchError(f"timed out waiting for a node to become ready: {last}")
            else:
                time.sleep(_POLL_SECONDS)
        return time.monotonic() - began


class _RevocationProbe:
    """Measures how long other nodes still accept a revoked token."""

    def __init__(self, cluster: Cluster) -> None:
        self._clients = cluster.clients
        self._addresses = [node.address("rest") for node in cluster.nodes]
        self._authority = cluster.authority
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.staleness: list[float] = []
        """Seconds from the revocation's response to the start of the last accepted call."""

    def __enter__(self) -> _RevocationProbe:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        self._thread.join()

    def wait_for_sample(self) -> None:
        """Wait until at least one revocation is measured, or raise BenchError on timeout."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while not self.staleness:
            if time.monotonic() > deadline:
                raise BenchError(
                    "timed out waiting for a token to be created, used, revoked and rejected"
                )
            time.sleep(_POLL_SECONDS)

    def _run(self) -> None:
        number = 0
        while not self._stop.wait(_POLL_SECONDS):
            made_on, used_on, revoked_on = ((number + step) % NODE_COUNT for step in range(3))
            number += 1
            body = {"name": "to be revoked", "role": "viewer", "ttl": 3600}
            made = self._clients[made_on].call("POST", "/api/v1/tokens", body)
            if made.status != 201:
                continue
            user = Client(
                self._addresses[used_on], made.document["secret"], authority=self._authority
            )
            # Use the token so that the node caches it; this can fail during a database outage.
            if user.call("GET", "/api/v1/whoami").status != 200:
                continue
            path = f"/api/v1/tokens/{made.document['id']}"
            if self._clients[revoked_on].call("DELETE", path).status != 200:
                continue
            revoked = accepted = time.monotonic()
            while (answer := user.call("GET", "/api/v1/whoami")).status == 200:
                # Use the call's start: a slow response does not mean the token stayed valid.
                accepted = answer.ended - answer.seconds
                time.sleep(_POLL_SECONDS)
            if answer.status == 401:
                self.staleness.append(accepted - revoked)


def as_text(result: dict[str, Any]) -> str:
    lost, worst = result["writes_lost"], result["worst_staleness_s"]
    lines = [
        f"{result['rounds']} kills of each server, {result['outage_s']:g} s each, three nodes",
        "",
        f"writes acknowledged {result['writes_acknowledged']}, refused "
        f"{result['writes_refused']}, lost {lost}",
        f"revoked tokens {result['revocations']}, accepted at most {worst:g} s later "
        f"(median {result['median_staleness_s']:g}; limit {result['stated_staleness_s']:g})",
        f"calls {result['calls']}, unanswered {result['calls_without_answer']}, slowest "
        f"{result['slowest_call_s']:g} s",
        f"longest event loop step {result['longest_step_ms']:g} ms",
    ]
    for name, figures in result["recovery_s"].items():
        lines.append(
            f"{name} restart to all nodes ready: median {figures['median']:g} s, worst "
            f"{figures['worst']:g} s"
        )
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axes = subplots(1, 1, width=7.0, height=3.0)
    names = list(result["recovery_s"])
    axes.barh(names, [result["recovery_s"][name]["worst"] for name in names], color="#8fb4d8")
    axes.barh(names, [result["recovery_s"][name]["median"] for name in names], color="#2f6fab")
    axes.set_xlabel("seconds from server restart until all nodes are ready (dark: median)")
    save(figure, path, result["environment"])
