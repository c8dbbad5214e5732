"""``python -m tests.guest.soak``: the same few things by the hundred, for what happens once in a hundred times.

First the node is restarted under running guests, in order and by SIGKILL in turn. Then one machine is
started and its QEMU killed, after a time that differs. Ends by itself; prints what it counted, and
fails where a machine was lost, changed its process or lost a write.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from guest.build import APPEND, READY, GuestError, build
from guest.isolation import isolate_network
from guest.node import TIMEOUT_SECONDS, Node, kill_processes
from tests.waiting import wait_until

GOOD = "good: "
"""Begins the names of what should be counted. Anything else fails the run."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.guest.soak", description=__doc__)
    parser.add_argument("--restarts", type=int, default=100, help="of the node")
    parser.add_argument("--starts", type=int, default=300, help="of a machine that is killed")
    parser.add_argument("--guests", type=int, default=3, help="that run while the node restarts")
    parser.add_argument("--seed", type=int, default=0, help="of the times that differ")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    counted: Counter[str] = Counter()
    with tempfile.TemporaryDirectory(prefix="novacron-soak-") as name:
        node = Node(Path(name))
        try:
            build(print)
            isolate_network()
            node.start()
            _restart_node(node, args.guests, args.restarts, counted)
            _kill_machine(node, args.starts, random.Random(args.seed), counted)
            counted["stops of the node that failed"] += node.stop() != 0
        except (GuestError, KeyboardInterrupt) as exc:
            counted["ended early"] += 1
            print(f"soak: {str(exc) or 'interrupted'}", file=sys.stderr)
        finally:
            kill_processes(Path(name))
    for what, number in counted.items():
        print(f"{number:6} {what.removeprefix(GOOD)}")
    return any(number for what, number in counted.items() if not what.startswith(GOOD))


def _restart_node(node: Node, guests: int, restarts: int, counted: Counter[str]) -> None:
    kernel, initrd = build(print)
    files = ("--kernel", str(kernel), "--initrd", str(initrd), "--append", APPEND)
    names = [f"guest-{number}" for number in range(guests)]
    for name in names:
        node.command("vm", "create", name, *files, "--memory", "192M")
    for name in names:
        shown = json.loads(node.command("vm", "show", name, "--json"))
        node.wait_for(READY, Path(shown["console_log"]))
        _memory(node, name, "fill", "32")
        _memory(node, name, "dirty", "500")
    before = _machines(node)
    for number in range(restarts):
        number_sent = signal.SIGKILL if number % 2 else signal.SIGTERM
        status = node.stop(number_sent)
        counted["stops of the node that failed"] += number_sent == signal.SIGTERM and status != 0
        node.start()
        wait_until(
            lambda: all(vm["state"] == "running" for vm in _machines(node).values()),
            within=TIMEOUT_SECONDS,
        )
        after = _machines(node)
        counted[GOOD + "restarts of the node"] += 1
        counted["machines with another process"] += sum(
            before[name]["pid"] != after[name]["pid"] for name in names
        )
        _progress("restarts", number + 1, restarts)
    for name in names:
        good = _memory(node, name, "check").startswith("good")
        counted[GOOD + "guests that lost no write" if good else "guests that lost writes"] += 1
        node.command("vm", "delete", "--force", name)


def _kill_machine(node: Node, starts: int, chance: random.Random, counted: Counter[str]) -> None:
    node.command("vm", "create", "victim", "--disk", "16M", "--memory", "64M", "--restart", "no")
    for number in range(starts):
        pid = _machines(node)["victim"]["pid"]
        time.sleep(chance.random() / 2)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: _machines(node)["victim"]["state"] == "stopped", within=TIMEOUT_SECONDS)
        counted[GOOD + "machines killed and seen as stopped"] += 1
        node.command("vm", "start", "victim")
        counted["starts without a new process"] += _machines(node)["victim"]["pid"] in (None, pid)
        _progress("kills", number + 1, starts)
    node.command("vm", "delete", "--force", "victim")


def _machines(node: Node) -> dict[str, dict[str, Any]]:
    return {vm["name"]: vm for vm in json.loads(node.command("vm", "list", "--json"))["vms"]}


def _memory(node: Node, name: str, *request: str) -> str:
    return node.command("vm", "exec", name, "--", "memory", *request)


def _progress(what: str, done: int, total: int) -> None:
    if done % 10 == 0 or done == total:
        print(f"{what}: {done} of {total}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
