"""Which checks of a release have passed or failed at the current commit."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path


class Results:
    """They hold for one commit, and only for a checkout that has no uncommitted change."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._file = root / ".lab/release-results.json"
        self.commit = self._git("rev-parse", "HEAD")
        self.passed: dict[str, bool] = self._stored() if self.count() else {}

    def count(self) -> bool:
        return self._git("rev-parse", "HEAD") == self.commit and not self._git("status", "-s")

    def record(self, check: str, *, passed: bool) -> None:
        if self.count():
            self.passed = self._stored() | {check: passed}
            self._file.parent.mkdir(exist_ok=True)
            self._file.write_text(json.dumps({self.commit: self.passed}, indent=1))

    def _stored(self) -> dict[str, bool]:
        by_commit = json.loads(self._file.read_text()) if self._file.exists() else {}
        return dict(by_commit.get(self.commit, {}))

    def _git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self._root, text=True).strip()
