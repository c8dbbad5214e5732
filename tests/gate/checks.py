"""The checks of the gate: a few that run whole, and one for each file of slow tests."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from fnmatch import fnmatch

from tests.gate import budget
from tests.gate.selection import Selection

ALWAYS = "lint", "provider", "quick", "qemu10", "hosts"
LINT, PROVIDER, QUICK, QEMU10, HOSTS, NATIVE, SIMULATION = WHOLE = *ALWAYS, "native", "simulation"

LAB = "tests/lab/guest/"
_LAB_RUNNERS = "tests/lab/machine/__main__.py", "tests/lab/prepare"


class UnknownPartError(Exception):
    pass


def all_checks(files: Iterable[str]) -> list[str]:
    tests = (path for path in files if path.startswith("tests/") and fnmatch(path, "*/test_*.py"))
    return [*WHOLE, *sorted(path for path in tests if not path.startswith("tests/host/"))]


def for_change(
    selection: Selection,
    costs: Mapping[str, float],
    waited: Mapping[str, int],
    since_parts: Mapping[str, Collection[str]] | None = None,
) -> tuple[dict[str, str], set[str]]:
    """Return the checks to run, each with its reason, and the affected ones over the budget.

    *waited* has every file of tests, with the commits since its recorded pass.
    *since_parts* has the files that have changed since a test passed in a part of a full run.
    """
    chosen = dict.fromkeys(ALWAYS, "always")
    if native := selection.native_reason():
        chosen[NATIVE] = native
    distances = {}
    for test in waited:
        changes = selection.changes_for(test, *(_LAB_RUNNERS if test.startswith(LAB) else ()))
        if since_parts and test in since_parts:
            changes = {path: steps for path, steps in changes.items() if path in since_parts[test]}
        if changes:
            distances[test] = changes
    chosen |= sorted(budget.choose(distances, waited, costs).items())
    return chosen, distances.keys() - chosen.keys()


def of_parts(checks: list[str], parts: Iterable[str], passed: Mapping[str, str]) -> dict[str, str]:
    """Return the checks of *parts*, each with its part."""
    chosen = {}
    for part in parts:
        if part == "rest":
            found = [check for check in checks if check not in passed]
        elif not (found := [one for one in checks if f"{one}/".startswith(f"{part.rstrip('/')}/")]):
            raise UnknownPartError(
                f"there is no part {part}: name {', '.join(WHOLE)}, rest, or a path of slow tests"
            )
        chosen |= dict.fromkeys(found, part)
    return chosen
