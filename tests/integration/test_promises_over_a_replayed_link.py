"""Beside another transfer, on a link whose rate changes every second, promises are made and others give way.

`pytest -s` shows the times, promised and real. LINK_TRACE names a trace to replay instead of a made one.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import statistics
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.lab.netns import Veth
from bench.nodes.lab_nodes import LabNode
from guest.build import APPEND, build
from novacron.dwcp.pba.traces import read_traces
from novacron.units import MIB
from tests.integration import test_migration_over_a_cut_link as moves
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only
from tests.waiting import DEADLINE, wait_until

pytestmark = [needs_lab, soak_only, pytest.mark.slow]
hosts, place = moves.hosts, moves.place

MEAN = 5 * MIB


def trace() -> list[float]:
    if named := os.environ.get("LINK_TRACE"):
        rates = read_traces(Path(named))[0].rates[:120].tolist()
    else:
        chance, rates = random.Random(16), [1.0]
        while len(rates) < 120:
            rates.append(rates[-1] ** 0.7 * chance.lognormvariate(0, 0.2))
    return [max(0.02, rate / statistics.mean(rates)) * MEAN for rate in rates]


@contextlib.contextmanager
def replaying(cable: Veth) -> Iterator[None]:
    over, rates = threading.Event(), trace()

    def replay() -> None:
        for rate in itertools.cycle(rates):
            # One burst for all rates: a queued packet that is larger than the new burst never leaves.
            cable.shape(8 * rate, burst_bytes=128 * 1024)
            if over.wait(1):
                return

    thread = threading.Thread(target=replay)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def typed(node: LabNode, *words: str) -> str:
    command = [sys.executable, "-m", "novacron", *words, "--data-dir", str(node.data)]
    said = node.namespace.run(command, timeout=DEADLINE)
    print(said)
    return said


def send(one: LabNode, two: LabNode, name: str, mebibytes: int, **terms: Any) -> str:
    path = one.data / name
    path.write_bytes(os.urandom(MIB) * mebibytes)
    wanted = {"direction": "send", "node": two.peer, "paths": [str(path)], "path": name}
    return str(one.request("transfers", wanted | {"codec": "off", "dedup": "never"} | terms)["id"])


def link(node: LabNode) -> Any:
    return next(iter(node.request("links")["links"]), {"history": [], "flows": []})


def test_a_move_says_what_was_promised_and_what_came(hosts: tuple[Veth, LabNode, LabNode]) -> None:
    cable, one, two = hosts
    kernel, initrd = build(print)
    moves.create(one, "--kernel", str(kernel), "--initrd", str(initrd), "--append", APPEND)
    wait_until(lambda: moves.answers(one), every=0.2)
    moves.shell(one, "memory fill 32")
    migrate = ("vm", "migrate", "web", "--to", two.peer)
    with replaying(cable):
        assert "predicted" in typed(one, *migrate, "--dry-run")
        assert " s" in typed(one, "node", "drain", "--dry-run")
        send(one, two, "rival", 300, priority="urgent")
        wait_until(lambda: len(link(one)["history"]) >= 15, every=1)
        plan = json.loads(typed(one, *migrate, "--dry-run", "--json"))["plans"][0]
        said = typed(one, *migrate, "--by", f"{2 * plan['seconds_high']:.0f}s")
    assert "  guaranteed in" in said
    assert "the deadline" in said
    assert moves.shell(two, "memory check").startswith("good")


def test_others_give_way_to_a_deadline_until_it_is_over(
    hosts: tuple[Veth, LabNode, LabNode],
) -> None:
    cable, one, two = hosts
    with replaying(cable):
        for name in ("first", "second"):
            send(one, two, name, 150, priority="urgent")
        wait_until(lambda: len(link(one)["history"]) >= 5, every=1)
        # By weight it would take three minutes.
        due = send(one, two, "due", 50, priority="background", deadline_seconds=35)
        wait_until(lambda: any(flow["held_bps"] for flow in link(one)["flows"]), every=0.5)
        assert due[:8] in typed(one, "links")
        wait_until(lambda: one.request(f"transfers/{due}")["finished_at"], every=0.5)
        typed(one, "transfers", "show", due)
        wait_until(lambda: not any(flow["held_bps"] for flow in link(one)["flows"]), every=0.5)
