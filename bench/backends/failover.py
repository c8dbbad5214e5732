"""Benchmark three nodes under load while their PostgreSQL primary fails over to a standby.

Each round kills the primary (SIGKILL, every other time with a lagging standby), promotes the
standby and rejoins the old primary as standby. The nodes list both servers. Split-brain cases
follow: the old primary returns while the new one restarts or a node boots, and a standby is
promoted beside a live primary. Every acknowledged write is checked after each part under load.

- `write_again_s`: from ordering the promotion until writes succeed
- `longest_silence_s`: longest time a node answered no caller
- `writes_lost`: acknowledged writes missing from the primary
- `writes_to_the_old_one`: writes that only the old primary has
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
import time
from pathlib import Path
from typing import Any

from bench.backends.cluster import Cluster
from bench.backends.proxied import Backends
from bench.backends.rest_load import Load, Outcome, count_statuses, longest_outage
from bench.harness import BenchError, percentile, print_progress
from bench.servers.postgresql import PostgreSQL
from bench.servers.postgresql_pair import PostgresqlPair

MODES = ("synchronous", "asynchronous")
_TIMEOUT_SECONDS = 300.0
_POLL_SECONDS = 0.01
_RESTART_SECONDS = 1.0
"""Downtime of the new primary, during which nodes could mistake the old one for it."""
_WRITE_PATH = "/api/v1/tokens"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--replication",
        choices=(*MODES, "both"),
        default="both",
        help="replication mode (default: both)",
    )
    parser.add_argument(
        "--rounds", type=int, default=4, help="times the primary is killed (default: 4)"
    )
    parser.add_argument(
        "--outage",
        type=float,
        default=1.0,
        metavar="S",
        help="seconds from the kill to the promotion (default: 1)",
    )
    parser.add_argument(
        "--lag",
        type=float,
        default=0.5,
        metavar="S",
        help="standby lag in seconds at every other kill (default: 0.5)",
    )
    parser.add_argument(
        "--calm", type=float, default=3.0, metavar="S", help="pause between steps (default: 3)"
    )
    parser.add_argument(
        "--rtt-ms", type=float, default=10.0, help="RTT between the two servers (default: 10)"
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.rounds < 1 or args.calm <= 0 or min(args.outage, args.lag, args.rtt_ms) < 0:
        raise BenchError(
            "--rounds must be at least 1, --calm positive, and --outage, --lag and --rtt-ms at least 0"
        )
    found: dict[str, Any] = {
        "rounds": args.rounds,
        "outage_s": args.outage,
        "lag_s": args.lag,
        "rtt_ms": args.rtt_ms,
    }
    for mode in MODES if args.replication == "both" else (args.replication,):
        with tempfile.TemporaryDirectory(prefix="novacron-failover-") as directory:
            found[mode] = run_failovers(
                Path(directory),
                synchronous=mode == "synchronous",
                rounds=args.rounds,
                outage=args.outage,
                lag=args.lag,
                calm=args.calm,
                rtt=args.rtt_ms / 1000,
            )
    return found


def run_failovers(
    directory: Path,
    *,
    synchronous: bool,
    rounds: int,
    outage: float,
    lag: float,
    calm: float,
    rtt: float = 0.0,
    durable: bool = True,
    two_primaries: bool = True,
) -> dict[str, Any]:
    """Measure database fail-overs under load, then split-brain cases if *two_primaries*.

    Raises BenchError if the cluster does not start or a node does not resume writing.
    """
    directory.chmod(0o755)
    with contextlib.ExitStack() as stack:
        pair = stack.enter_context(
            PostgresqlPair(synchronous=synchronous, rtt=rtt, durable=durable)
        )
        hosts = [server.address for server in (pair.primary, pair.standby)]
        backends = stack.enter_context(Backends(directory, postgresql=pair.primary, hosts=hosts))
        cluster = stack.enter_context(Cluster(backends))
        print_progress(f"cluster of three, replication {'' if synchronous else 'a'}synchronous; ")
        with contextlib.ExitStack() as under_load:
            loads = [under_load.enter_context(Load(client)) for client in cluster.clients]
            time.sleep(calm)
            parts = _Scenarios(pair, loads, outage, calm)
            found = parts.fail_over(rounds, lag)
            if two_primaries:
                found["old_primary_returns"] = parts.old_primary_returns()
                found["promoted_beside"] = parts.promote_beside_primary()
        if two_primaries:
            found["node_boots_with_both"] = _boot_with_two_primaries(pair, cluster)
        print_progress("\n")
    return found


class _Scenarios:
    """Database failure scenarios and their effect on the nodes' writes."""

    def __init__(self, pair: PostgresqlPair, loads: list[Load], outage: float, calm: float) -> None:
        self._pair = pair
        self._loads = loads
        self._outage = outage
        self._calm = calm

    def fail_over(self, rounds: int, lag: float) -> dict[str, Any]:
        until_each: list[float] = []
        until_all: list[float] = []
        for number in range(rounds):
            print_progress(f"\nprimary killed ({number + 1} of {rounds}) ")
            if number % 2 == 0:
                self._pair.stall()
                time.sleep(lag)
            took = self._kill_and_promote()
            until_each += took
            until_all.append(max(took))
            print_progress(f"all nodes write {until_all[-1]:.2f} s after the promotion")
            time.sleep(self._calm)
            self._pair.rejoin()
            time.sleep(self._calm)
        return {
            **self._summarize_calls(self._pair.primary),
            "write_again_s": {
                "median": round(percentile(until_each, 0.5), 3),
                "all_nodes_median": round(percentile(until_all, 0.5), 3),
                "worst": round(max(until_all), 3),
            },
        }

    def _kill_and_promote(self) -> list[float]:
        """Kill the primary, promote the standby, and return each node's seconds to its next write."""
        self._pair.primary.kill()
        self._pair.drop_in_flight()
        time.sleep(self._outage)
        ordered = time.monotonic()
        self._pair.promote()
        return [self._wait_for_write(load, ordered) - ordered for load in self._loads]

    def _wait_for_write(self, load: Load, since: float) -> float:
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while (found := load.first_write(since)) is None:
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for a node to resume writing after a promotion")
            time.sleep(_POLL_SECONDS)
        return found

    def old_primary_returns(self) -> dict[str, Any]:
        """Restart the new primary while the stale old one is back and is briefly the only server."""
        print_progress("\nthe old primary returns ")
        self._kill_and_promote()
        self._pair.start_split_brain()
        time.sleep(self._calm)
        self._pair.primary.stop()
        time.sleep(_RESTART_SECONDS)
        self._pair.primary.start()
        started = time.monotonic()
        took = [self._wait_for_write(load, started) - started for load in self._loads]
        time.sleep(self._calm)
        found = self._summarize_calls(self._pair.primary, self._pair.standby)
        self._pair.rejoin()
        return found | {"write_again_s": {"worst": round(max(took), 3)}}

    def promote_beside_primary(self) -> dict[str, Any]:
        """Promote a standby that is partitioned from its primary while the nodes reach both."""
        print_progress("\na standby is promoted beside its primary ")
        self._pair.partition()
        ordered = time.monotonic()
        promoted = time.time()
        self._pair.promote()
        self._wait_for_heartbeats(promoted)
        moved = time.monotonic() - ordered
        print_progress(f"all nodes write to the new primary {moved:.2f} s later")
        time.sleep(self._calm)
        found = self._summarize_calls(self._pair.primary, self._pair.standby)
        self._pair.rejoin()
        return found | {"moved_s": round(moved, 3)}

    def _wait_for_heartbeats(self, promoted: float) -> None:
        """Wait until every node has written a heartbeat to the promoted server."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        query = f"SELECT count(*) FROM node_heartbeat WHERE beat > {promoted}"
        while int(self._pair.primary.psql(query)) < len(self._loads):
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for a node to leave the old primary")
            time.sleep(10 * _POLL_SECONDS)

    def _summarize_calls(
        self, primary: PostgreSQL, old: PostgreSQL | None = None
    ) -> dict[str, Any]:
        """Summarize the calls since the last summary, counting writes that only *old* has."""
        outcomes = [load.drain_outcomes() for load in self._loads]
        acknowledged = {
            outcome.document["id"]
            for outcome in _flatten(outcomes)
            if outcome.path == _WRITE_PATH and outcome.status == 201
        }
        stored = _read_token_ids(primary)
        by_path = count_statuses(_flatten(outcomes))
        found: dict[str, Any] = {
            "writes_acknowledged": len(acknowledged),
            "writes_refused": sum(by_path[_WRITE_PATH].values()) - by_path[_WRITE_PATH][201],
            "writes_lost": len(acknowledged - stored),
            "calls_without_answer": sum(count[0] for count in by_path.values()),
            "longest_silence_s": round(max(map(longest_outage, outcomes)), 3),
            "slowest_call_s": round(max(outcome.seconds for outcome in _flatten(outcomes)), 3),
            "statuses": {
                path: {str(status): count for status, count in sorted(counts.items())}
                for path, counts in sorted(by_path.items())
            },
        }
        if old is not None:
            found["writes_to_the_old_one"] = len(_read_token_ids(old) - stored)
        return found


def _flatten(outcomes: list[list[Outcome]]) -> list[Outcome]:
    return [outcome for each in outcomes for outcome in each]


def _read_token_ids(server: PostgreSQL) -> set[str]:
    return set(server.psql("SELECT id FROM api_token").split())


def _boot_with_two_primaries(pair: PostgresqlPair, cluster: Cluster) -> dict[str, Any]:
    """Count how often a node that was down during a promotion boots on the stale primary.

    The stale primary comes first in the node's host list every other time.
    """
    print_progress("\na node boots with two primaries ")
    found = {"boots": 0, "on_the_old_one": 0}
    for _ in range(2):
        cluster.nodes[-1].stop()
        pair.primary.kill()
        pair.promote()
        pair.start_split_brain()
        node = cluster.restart_node(len(cluster.nodes) - 1)
        query = f"SELECT count(*) FROM node_registration WHERE boot_id = '{node.ready['boot_id']}'"
        found["boots"] += 1
        found["on_the_old_one"] += int(pair.standby.psql(query))
        pair.rejoin()
    return found


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{result['rounds']} kills of the primary, half of them with the standby {result['lag_s']:g} s "
        f"behind; promoted {result['outage_s']:g} s later, {result['rtt_ms']:g} ms RTT between the servers"
    ]
    for mode in MODES:
        if mode in result:
            lines += ["", mode, *_format_mode(result[mode])]
    return "\n".join(lines)


def _format_mode(found: dict[str, Any]) -> list[str]:
    again, boots = found["write_again_s"], found["node_boots_with_both"]
    lines = [
        f"  fail-over: {_format_writes(found)}; writes resumed after the promotion: per node "
        f"{again['median']:g} s (median), all {again['all_nodes_median']:g} s, worst "
        f"{again['worst']:g} s",
        f"    unanswered calls {found['calls_without_answer']}, longest gap "
        f"{found['longest_silence_s']:g} s, slowest call {found['slowest_call_s']:g} s",
    ]
    for name, words in (
        ("old_primary_returns", "the old primary returns"),
        ("promoted_beside", "standby promoted beside a live primary"),
    ):
        part = found[name]
        lines.append(
            f"  {words}: {_format_writes(part)}, only on the old primary {part['writes_to_the_old_one']}"
        )
    lines.append(
        f"    all nodes on the new primary {found['promoted_beside']['moved_s']:g} s later"
    )
    lines.append(
        f"  boots with two primaries {boots['boots']}, on the old one {boots['on_the_old_one']}"
    )
    return lines


def _format_writes(part: dict[str, Any]) -> str:
    return (
        f"writes acknowledged {part['writes_acknowledged']}, refused {part['writes_refused']}, "
        f"lost {part['writes_lost']}"
    )


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axes = subplots(1, 1, width=7.0, height=3.0)
    modes = [mode for mode in MODES if mode in result]

    def by_mode(name: str) -> list[float]:
        return [result[mode]["write_again_s"][name] for mode in modes]

    axes.barh(modes, by_mode("worst"), color="#8fb4d8")
    axes.barh(modes, by_mode("all_nodes_median"), color="#2f6fab")
    axes.set_xlabel("seconds from promotion until all nodes resume writing (dark: median)")
    save(figure, path, result["environment"])
