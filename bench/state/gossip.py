"""Gossip propagation time of real nodes against as many Serf agents, in one network namespace.

A node is cordoned with a new reason over REST; an agent is sent an event over RPC. The time runs
from before that request until the last peer has the change.
"""

from __future__ import annotations

import base64
import contextlib
import os
import random
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import msgpack  # type: ignore[import-untyped]
import trio

from bench.harness import BenchError, percentile, print_progress, run_interleaved
from bench.lab.netns import Lab, Namespace
from bench.nodes.lab_nodes import NodeSpec, start_nodes
from bench.processes import find_program

_HOST = "127.0.0.1"
_SERF_PORT = 17000
_TIMEOUT_SECONDS = 180.0
"""A Serf agent that missed an event waits for a full sync, which happens every 30 s."""
_WARM_UP_CHANGES = 2
_PAUSE_SECONDS = (0.25, 0.45)
"""Range of the pause between changes; random, because both systems run on timers."""

Arrivals = dict[int, float]
"""When a node first received each change, on the host's monotonic clock."""


class Listener(trio.abc.Instrument):
    """Runs inside a node and records when each peer's cordon reason arrives by gossip."""

    def __init__(self, path: Path) -> None:
        from novacron.orchestration.nodes.calls import HostReport
        from novacron.orchestration.nodes.neighbours import Neighbours

        hear = Neighbours.receive_report

        def record_arrival(self: Neighbours, id: str, report: HostReport | None) -> None:
            hear(self, id, report)
            if report is not None and report.host and (reason := report.host.get("reason")):
                with path.open("a") as file:
                    file.write(f"{reason} {time.monotonic()}\n")

        path.touch()
        Neighbours.receive_report = record_arrival  # type: ignore[method-assign]


def _read_arrivals(path: Path) -> Arrivals:
    rows = [line.split() for line in path.read_text().split("\n")[:-1]]
    return {int(change): float(at) for change, at in reversed(rows)}


class _Agent:
    """A Serf agent with the LAN profile and encryption; killed with its namespace."""

    def __init__(self, namespace: Namespace, number: int, key: str) -> None:
        port = _SERF_PORT + 2 * number
        command = [find_program("serf", "serf"), "agent", f"-node={number}", f"-encrypt={key}"]
        command += [f"-bind={_HOST}:{port}", f"-rpc-addr={_HOST}:{port + 1}"]
        # Join every earlier agent, or membership may take a minute to converge.
        command += [f"-join={_HOST}:{other}" for other in range(_SERF_PORT, port, 2)]
        namespace.spawn(command, stdout=subprocess.DEVNULL)
        with namespace.entered():
            self._socket = socket.socket()
        _wait_until(
            lambda: self._socket.connect_ex((_HOST, port + 1)) == 0, "timed out connecting to Serf"
        )
        self.arrivals: Arrivals = {}
        self._requests = 0
        self.send("handshake", Version=1)
        # Use events, not tags: an agent delays member updates to clients by up to three seconds.
        self.send("stream", Type="user")
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def send(self, command: str, **body: object) -> None:
        self._requests += 1
        head = {"Command": command, "Seq": self._requests}
        self._socket.sendall(msgpack.packb(head) + msgpack.packb(body))

    def _read(self) -> None:
        with self._socket.makefile("rb", buffering=0) as stream, contextlib.suppress(OSError):
            for message in msgpack.Unpacker(stream, raw=True):
                if message.get(b"Event") == b"user":
                    self.arrivals.setdefault(int(message[b"Name"]), time.monotonic())

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)
        self._reader.join()
        self._socket.close()


def _wait_until(condition: Callable[[], object], failure: str) -> None:
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise BenchError(failure)
        time.sleep(0.1)


def propagation_seconds(began: Sequence[float], arrivals: Sequence[Arrivals]) -> list[float]:
    """Return the seconds each change took to reach all nodes; infinite if a node still lacks it.

    The nodes make changes in turn. A node's later change counts for any that it superseded.
    """
    count, never = len(arrivals), float("inf")
    return [
        max(
            min(heard.get(later, never) for later in range(change, len(began), count))
            for node, heard in enumerate(arrivals)
            if node != change % count
        )
        - at
        for change, at in enumerate(began)
    ]


def measure(count: int, changes: int) -> dict[str, float]:
    """Measure gossip propagation times; raises BenchError or LabError without Serf or root."""
    with tempfile.TemporaryDirectory(prefix="novacron-gossip-") as directory, Lab() as lab:
        namespace = lab.namespace("gossip")
        key = base64.b64encode(os.urandom(32)).decode()
        agents = [lab.enter(contextlib.closing(_Agent(namespace, n, key))) for n in range(count)]
        files = [Path(directory, f"heard-{number}") for number in range(count)]
        sites = [
            NodeSpec(
                namespace,
                _HOST,
                number,
                {"network.seeds": f'["{_HOST}:7401"]'} if number else {},
                ("bench.nodes.instrumented_node", f"{__name__}:Listener", str(file)),
            )
            for number, file in enumerate(files)
        ]
        ours = lab.enter(start_nodes(Path(directory), *sites))
        _wait_until(
            lambda: all(
                [row["status"] for row in node.request("cluster/nodes")["nodes"]] == ["up"] * count
                for node in ours
            ),
            "timed out waiting for the nodes to discover each other",
        )
        began: dict[str, list[float]] = {"all": [], "serf": []}

        def change(subject: str) -> None:
            number = len(began[subject])
            began[subject].append(time.monotonic())
            if subject == "serf":
                agents[number % count].send("event", Name=str(number), Coalesce=False)
            else:
                ours[number % count].request("node/cordon", {"reason": str(number)})
                print_progress(".")
            time.sleep(random.uniform(*_PAUSE_SECONDS))

        def seconds() -> dict[str, list[float]]:
            return {
                "all": propagation_seconds(began["all"], [_read_arrivals(file) for file in files]),
                "serf": propagation_seconds(began["serf"], [agent.arrivals for agent in agents]),
            }

        run_interleaved([lambda: change("all"), lambda: change("serf")], changes, _WARM_UP_CHANGES)
        print_progress("\n")
        _wait_until(
            lambda: max(map(max, seconds().values())) < _TIMEOUT_SECONDS,
            "a change did not reach all nodes",
        )
        figures = {
            f"{subject}_p{share}": round(percentile(values[_WARM_UP_CHANGES:], share / 100), 3)
            for subject, values in seconds().items()
            for share in (50, 99)
        }
        return {"nodes": count, "changes": changes, **figures}
