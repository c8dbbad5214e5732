"""Collects the results of a test's checks, and reports its progress."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from novacron.errors import NovaCronError

if TYPE_CHECKING:
    from novacron import responses

DEFAULT_REMEDY: Final = "run `novacron doctor` and `novacron logs` on that host"


class CheckError(Exception):
    """Ends a check as failed. *code* names the cause in a shared report, so it holds no name."""

    def __init__(self, code: str, summary: str, remedy: str = "") -> None:
        super().__init__(summary)
        self.code = code
        self.summary = summary
        self.remedy = remedy


class LeftOutError(CheckError):
    """Ends a check that does not apply, or for which production leaves no room."""


class Check:
    """One check. As a context manager, it turns an error into its result and lets the test go on."""

    def __init__(self, result: responses.ClusterCheck, results: list[responses.ClusterCheck]):
        self._result = result
        self._results = results
        self.figures = result["figures"]
        self.step = ""
        """What the check is doing, such as "snapshot", for the summary of an error."""

    @property
    def has_passed(self) -> bool:
        return self._result["status"] == "passed"

    @property
    def has_failed(self) -> bool:
        return self._result["status"] == "failed"

    @property
    def code(self) -> str:
        return self._result["code"]

    def passed(self, summary: str) -> None:
        self.end("passed", "", summary)

    def end(self, status: responses.CheckStatus, code: str, summary: str, remedy: str = "") -> None:
        self._result.update({"status": status, "code": code, "summary": summary, "remedy": remedy})
        self._results.append(self._result)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: object, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        step = f"{self.step}: " if self.step else ""
        if isinstance(error, LeftOutError):
            self.end("left_out", error.code, error.summary, error.remedy)
        elif isinstance(error, CheckError):
            self.end("failed", error.code, step + error.summary, error.remedy or DEFAULT_REMEDY)
        elif isinstance(error, NovaCronError):
            summary = step + ": ".join(filter(None, (error.what, error.why)))
            self.end("failed", error.code, summary, error.remedy or DEFAULT_REMEDY)
        return isinstance(error, CheckError | NovaCronError)


class Results:
    def __init__(self, progress: Callable[[str, int, int, str], None]) -> None:
        self.checks: list[responses.ClusterCheck] = []
        self.unproved: list[str] = []
        self._progress = progress
        self._text, self._done, self._total = "", 0, 0

    def announce(self, text: str, steps: int = 0) -> None:
        """Show what the test does next, which takes so many calls of :meth:`advance`."""
        self._text, self._done, self._total = text, 0, steps
        self._progress(text, 0, steps, "steps" if steps else "")

    def advance(self) -> None:
        self._done = min(self._done + 1, self._total)
        self._progress(self._text, self._done, self._total, "steps")

    def note_unproved(self, what: str) -> None:
        """Say what a check does not show, because it has had to take an easier way."""
        if what not in self.unproved:
            self.unproved.append(what)

    def check(
        self, name: responses.CheckName, *nodes: str, subject: str = "", kind: str = ""
    ) -> Check:
        result: responses.ClusterCheck = {
            "check": name,
            "status": "failed",
            "nodes": [*nodes],
            "subject": subject,
            "kind": kind,
            "code": "",
            "summary": "",
            "remedy": "",
            "figures": {},
        }
        return Check(result, self.checks)

    def failures(self) -> list[str]:
        return [
            " ".join(filter(None, (one["check"], one["subject"], *one["nodes"][:2])))
            + f": {one['summary']}"
            for one in self.checks
            if one["status"] == "failed"
        ]
