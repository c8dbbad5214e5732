"""Automatic balancing on hosts that share this machine's CPUs with each other and with other tests."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from novacron.placement.load import WINDOW_SECONDS
from tests.host.hosts import Host, Site, wait_for

SMALL_CAPACITY = 0.02
"""In CPUs: one busy guest overloads such a host, however little time it gets on a busy machine."""
INTERVAL_SECONDS = 2


def set_cpu_capacity(site: Site, cpus: float) -> None:
    def restart(host: Host) -> None:
        host.configure(orchestration={"cpu_capacity": cpus})
        host.run("sudo systemctl restart novacron")

    with ThreadPoolExecutor() as pool:
        list(pool.map(restart, site.members))
    site.wait_for_voters()


def state(host: Host) -> dict[str, Any]:
    return host.json("rebalance --auto status")


def wait_until_spread(hosts: list[Host]) -> list[dict[str, Any]]:
    """Until each host runs one guest. Returns the migrations, of which there are no more than needed."""
    wait_for(lambda: all(len(host.qemu_pids()) == 1 for host in hosts), "the guests to spread out")

    def ended_moves() -> list[dict[str, Any]]:
        moves = state(hosts[0])["moves"]
        return moves if all(move["state"] != "running" for move in moves) else []

    moves = wait_for(ended_moves, "the last migration to end")
    first, *others = (host.name for host in hosts)
    ways = sorted((move["from_node"], move["to_node"], move["state"]) for move in moves)
    assert ways == [(first, other, "done") for other in others], moves
    assert all(f"the predicted CPU load of {first} is" in move["reason"] for move in moves)
    return moves


def wait_for_check_after(host: Host, moves: list[dict[str, Any]], seconds: float) -> dict[str, Any]:
    """Return the state after a check that is *seconds* later, scaled like the planner's times."""
    due = state(host)["checked_at"] + seconds * INTERVAL_SECONDS / WINDOW_SECONDS

    def has_checked() -> dict[str, Any] | None:
        now = state(host)
        assert now["moves"] == moves
        return now if now["checked_at"] > due else None

    return wait_for(has_checked, "further checks of the loads", every=2, up_to=10)
