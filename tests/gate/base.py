"""The commit that a change is compared with, and the record of passed checks that moves it."""

from __future__ import annotations

import json
import re
import subprocess
import tomllib
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any

BASE = ".ci/base"
COSTS = ".ci/costs"
PARTS = ".ci/parts"
SUITES = "tests/suites.toml"
PROGRESS = ".lab/gate.json"

_HEADER = (
    "# Every check has passed at this commit or a later one. Only `.ci/run --all` writes this.\n"
)
_COSTS_HEADER = "# CPU seconds of the slow tests in each file. Only `.ci/run --all` writes this.\n"
_PARTS_HEADER = (
    "# The commit after the base at which each file has passed. Only `.ci/run --all` writes this.\n"
)


def _read_suites(text: str) -> tuple[set[str], set[str]]:
    """Return the slow paths and the main paths."""
    table = tomllib.loads(text)
    main = {path for paths in table["main_paths"].values() for path in paths}
    return set(table["slow_paths"]), main


class Checkout:
    def __init__(self, root: Path) -> None:
        self.root = root

    def _git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self.root, text=True)

    def _paths(self, command: str, *arguments: str) -> set[str]:
        return set(self._git(command, "-z", *arguments).split("\0")) - {""}

    def _untracked(self) -> set[str]:
        return self._paths("ls-files", "--others", "--exclude-standard")

    def files(self) -> set[str]:
        listed = self._paths("ls-files") | self._untracked()
        return {path for path in listed if (self.root / path).is_file()}

    def head(self) -> str:
        return self._git("rev-parse", "HEAD").strip()

    def descends_from(self, commit: str) -> bool:
        command = ["git", "merge-base", "--is-ancestor", commit, "HEAD"]
        return subprocess.run(command, cwd=self.root, capture_output=True).returncode == 0

    def oldest(self, commits: Iterable[str]) -> str:
        return self._git("merge-base", "--octopus", *commits).strip()

    def changed_since(self, commit: str) -> set[str]:
        """With what is not committed, and with what was changed back.

        The parts of a full run may have passed at different commits, so a check may have seen
        only the content in between.
        """
        names = "--name-only", "--no-renames"
        committed = self._paths("log", "--format=", *names, f"{commit}..HEAD")
        changed = committed | self._paths("diff", *names, commit) | self._untracked()
        return changed - {BASE, COSTS, PARTS}

    def _read_table(self, name: str) -> dict[str, str]:
        file = self.root / name
        lines = file.read_text().splitlines()[1:] if file.exists() else []
        return {test: value for value, test in (line.split(" ", 1) for line in lines)}

    def costs(self) -> dict[str, float]:
        return {test: float(seconds) for test, seconds in self._read_table(COSTS).items()}

    def parts(self) -> dict[str, str]:
        """The commit at which each test file has passed in a part of a full run."""
        parts = self._read_table(PARTS)
        slower = {commit: self._made_slow_since(commit) for commit in set(parts.values())}
        return {
            test: commit
            for test, commit in parts.items()
            if not any(Path(test).is_relative_to(path) for path in slower[commit])
        }

    def changed_since_parts(self) -> dict[str, set[str]]:
        parts = self.parts()
        changed = {commit: self.changed_since(commit) for commit in set(parts.values())}
        return {test: changed[commit] for test, commit in parts.items()}

    def commits_since_passed(self, tests: Iterable[str], base: str) -> dict[str, int]:
        """How long ago each test has passed in a full run: in a part of one, or else at *base*."""
        parts = self.parts()
        since = {
            commit: int(self._git("rev-list", "--count", f"{commit}..HEAD"))
            for commit in {base, *parts.values()}
        }
        return {test: since[parts.get(test, base)] for test in tests}

    def still_counts(self, commit: str) -> bool:
        """A result does not after a rebase, nor after tests have moved from one check to another."""
        return self._is_known(commit) and SUITES not in self.changed_since(commit)

    def _is_known(self, commit: str) -> bool:
        return bool(re.fullmatch("[0-9a-f]{40}", commit)) and self.descends_from(commit)

    def _made_slow_since(self, commit: str) -> set[Path]:
        """The paths that may have slow tests which a run at *commit* left to the quick suite."""
        if self.still_counts(commit):
            return set()
        if not (self._is_known(commit) and self._paths("ls-tree", commit, SUITES)):
            return {Path("tests")}
        was_slow, was_main = _read_suites(self._git("show", f"{commit}:{SUITES}"))
        is_slow, is_main = _read_suites((self.root / SUITES).read_text())
        moved = (is_slow - was_slow) | (was_main - is_main)
        return {Path("tests", path.partition("::")[0]) for path in moved}

    def base(self) -> str | None:
        """None if there is none in this clone's history, as in a shallow one."""
        file = self.root / BASE
        commit = file.read_text().strip().rpartition("\n")[2] if file.exists() else ""
        is_hash = re.fullmatch("[0-9a-f]{40}", commit)
        return commit if is_hash and self.descends_from(commit) else None


class Progress:
    """The commit at which each check has passed or failed in a full run, which may go in parts."""

    def __init__(self, checkout: Checkout) -> None:
        self._checkout = checkout
        self._file = checkout.root / PROGRESS
        self._commit = checkout.head()
        self._began_clean = not checkout.changed_since(self._commit)
        stored = self._read()
        passed: dict[str, str] = stored.get("passed", {})
        valid = set(filter(checkout.still_counts, set(passed.values())))
        self.passed = {check: commit for check, commit in passed.items() if commit in valid}
        self._failed: dict[str, str] = stored.get("failed", {})
        self._costs: dict[str, float] = stored.get("costs", {})

    def _read(self) -> dict[str, Any]:
        """A clone without results of its own continues from the parts that were committed."""
        if self._file.exists():
            return dict(json.loads(self._file.read_text()))
        return {"passed": self._checkout.parts(), "costs": self._checkout.costs()}

    def failed_here(self) -> set[str]:
        """The checks that have failed on exactly this content, also before its results were committed."""
        checkout, failed = self._checkout, self._failed if self.counts() else {}
        same = {
            commit
            for commit in set(failed.values())
            if checkout.descends_from(commit) and not checkout.changed_since(commit)
        }
        return {check for check, commit in failed.items() if commit in same}

    def counts(self) -> bool:
        """Whether the checks ran on the commit, and on nothing else."""
        return self._began_clean and not self._checkout.changed_since(self._commit)

    def record(
        self, passed: Collection[str], failed: Collection[str], costs: Mapping[str, float]
    ) -> None:
        """A check that has failed on this content does not pass by being run again."""
        if not self.counts():
            return
        for check in failed:
            self._failed[check] = self._commit
            self.passed.pop(check, None)
        self.passed |= dict.fromkeys({*passed} - self.failed_here(), self._commit)
        self._costs |= {check: costs[check] for check in passed if check in costs}
        self._save()

    def move_base(self, checks: Collection[str]) -> str | None:
        """Move the base and return it, if all *checks* have passed.

        The base is the oldest commit at which one passed. Whatever has changed since then, such as
        the fix of a failed check, still counts as a change.
        """
        if not self.counts() or not self.passed.keys() >= set(checks):
            return None
        base = self._checkout.oldest({self.passed[check] for check in checks})
        (self._checkout.root / BASE).write_text(f"{_HEADER}{base}\n")
        self._write_costs(checks, self._costs)
        self._write_parts(checks, {one: at for one, at in self.passed.items() if at != base})
        self.passed.clear()
        self._save()
        return base

    def publish_parts(self, checks: Collection[str]) -> None:
        """Write what has passed so far into the checkout, for later plain runs."""
        earlier = self._checkout.parts().items()
        parts = {test: commit for test, commit in earlier if test not in self._failed} | self.passed
        self._write_parts(checks, parts)
        self._write_costs(checks, self._checkout.costs() | self._costs)

    def _write_parts(self, checks: Iterable[str], parts: Mapping[str, str]) -> None:
        tests = (one for one in checks if one in parts and one.startswith("tests/"))
        lines = (f"{parts[one]} {one}\n" for one in tests)
        (self._checkout.root / PARTS).write_text(_PARTS_HEADER + "".join(lines))

    def _write_costs(self, checks: Iterable[str], costs: Mapping[str, float]) -> None:
        lines = (f"{costs[one]:.1f} {one}\n" for one in checks if one in costs)
        (self._checkout.root / COSTS).write_text(_COSTS_HEADER + "".join(lines))

    def _save(self) -> None:
        self._file.parent.mkdir(exist_ok=True)
        new = self._file.with_suffix(".new")
        stored = {"passed": self.passed, "failed": self._failed, "costs": self._costs}
        new.write_text(json.dumps(stored, indent=1))
        new.replace(self._file)
