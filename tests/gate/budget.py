"""Keeps the slow tests of a change within a budget of CPU time, by leaving some to the full run.

Nearly every slow test reaches the core of the node, and all of them together take longer than CI
allows. The costs are those that full runs have recorded, so every machine chooses the same tests.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from pathlib import PurePosixPath

SECONDS = 1200.0
"""About a quarter of an hour on two cores."""

CHEAP_SECONDS = 2.0
"""A file that costs no more than this always runs."""
WAITING_SHARE = 1 / 8
"""The part of the budget for the files that have waited longest."""
SEEDS = "tests/simulation/test_seeds.py"
"""The simulation's faults on fixed seeds, which always run."""

_UNRECORDED_SECONDS = 10.0
_ESTIMATES = {SEEDS: 45.0}


def cost(tests: Collection[str], costs: Mapping[str, float]) -> float:
    return sum(costs.get(test, _ESTIMATES.get(test, _UNRECORDED_SECONDS)) for test in tests)


def choose(
    distances: Mapping[str, Mapping[str, int]],
    waited: Mapping[str, int],
    costs: Mapping[str, float],
    seconds: float = SECONDS,
) -> dict[str, str]:
    """Return the files of tests to run, each with its reason.

    *distances* has each affected test's steps to the changed files, and *waited* the commits since
    each test's recorded pass. A test file that has changed itself always runs. Such files use up at
    most half of the budget, or those of earlier changes would leave nothing for the latest one.
    """
    changed = {test: test for test, reached in distances.items() if test in reached}
    always = {test: "cheap" for test in waited if cost([test], costs) <= CHEAP_SECONDS}
    always |= {SEEDS: "always"} if SEEDS in waited else {}
    left = max(seconds - cost(changed, costs), seconds / 2)
    left -= cost(always.keys() - changed.keys(), costs)
    chosen = always | changed

    share = seconds * WAITING_SHARE
    queue = _longest_waiting_first(waited, always, costs, share)
    spent = 0.0
    for test in (one for one in queue if one in distances and one not in chosen):
        # The first may exceed the share, or a dear file would never have its turn.
        if spent + (own := cost([test], costs)) <= (min(share, left) if spent else left):
            chosen[test] = "waited longest"
            spent += own
    left -= spent

    others = {test: reached for test, reached in distances.items() if test not in always}
    for test in _nearest_first(others, costs):
        if test not in chosen and (own := cost([test], costs)) <= left:
            chosen[test] = min(sorted(distances[test]), key=distances[test].__getitem__)
            left -= own
    return chosen


def _longest_waiting_first(
    waited: Mapping[str, int], always: Collection[str], costs: Mapping[str, float], share: float
) -> list[str]:
    """Order the tests by the age of their recorded pass, and move on by one *share* per commit.

    A plain run records nothing, so the record alone would name the same files until a full run.
    """
    turns: list[list[str]] = []
    for test in sorted(waited.keys() - always, key=lambda test: (-waited[test], test)):
        if not turns or cost([*turns[-1], test], costs) > share:
            turns.append([])
        turns[-1].append(test)
    now = min(waited.values()) % len(turns) if turns else 0
    return [test for turn in turns[now:] + turns[:now] for test in turn]


def _nearest_first(
    distances: Mapping[str, Mapping[str, int]], costs: Mapping[str, float]
) -> list[str]:
    """Each changed file gets its nearest test before any gets a second one."""
    queues = defaultdict(list)
    for test, reached in distances.items():
        for path, steps in reached.items():
            queues[path].append((-_likeness(test, path), steps, cost([test], costs), test))
    places: dict[str, int] = {}
    for queue in queues.values():
        for place, (*_, test) in enumerate(sorted(queue)):
            places[test] = min(place, places.get(test, place))
    return sorted(places, key=lambda test: (places[test], test))


def _likeness(test: str, path: str) -> int:
    """How many names their paths share, since the tests' folders follow those of the product."""
    return len(_names(test) & _names(path))


def _names(path: str) -> set[str]:
    _, *names = PurePosixPath(path).with_suffix("").parts
    return {name.removeprefix("test_") for name in names}
