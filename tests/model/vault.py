"""What the backup target holds, read with restic alone and without any cache of restic's."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from tests.model.disk_bytes import Reader
from tests.model.model import Backup
from tests.vm.backups.repositories import shell

TARGET = "vault"
_RESTIC = "restic --no-lock --no-cache"


class Vault:
    def __init__(self, repository: Path) -> None:
        self.repository = repository
        self._copies = repository.with_suffix(".read")
        self._copies.mkdir()
        self._parts: set[Path] = set()
        self._backups: dict[str, Backup] = {}
        self.stored: set[str] = set()
        """The names of its files."""
        self.needs: dict[str, set[str]] = {}
        """By backup, its manifest and the files of its disks."""

    def backups(self) -> dict[str, Backup]:
        """By id. Few are restored, so each is read when it is new, and after every deletion."""
        patterns = "snapshots/*", "index/*", "data/*/*"
        parts = {path for pattern in patterns for path in self.repository.glob(pattern)}
        if self._parts - parts:
            shutil.rmtree(self._copies)
            self._copies.mkdir()
        if parts != self._parts:
            self._read()
        self._parts = parts
        return dict(self._backups)

    def _read(self) -> None:
        listed = json.loads(shell(self.repository, f"{_RESTIC} snapshots --json --tag novacron"))
        snapshots = {one["paths"][0].removeprefix("/"): one["id"] for one in listed}

        def copy(name: str) -> Path:
            assert name in snapshots, f"a backup needs {name}, which the target has lost"
            if not (self._copies / name).exists():
                dump = f"{_RESTIC} dump {snapshots[name]} /{name} >{name}"
                shell(self.repository, dump, self._copies)
            return self._copies / name

        self._backups, self.needs, self.stored = {}, {}, set(snapshots)
        reader = Reader(Path)
        for one in listed:
            if "manifest" in one["tags"]:
                name = one["paths"][0].removeprefix("/")
                chains = json.loads(copy(name).read_text())["disks"]
                tops = {disk: [*map(copy, files)][-1] for disk, files in chains.items()}
                id = name.removesuffix(".json")
                self._backups[id] = Backup({disk: reader.content(tops[disk]) for disk in tops})
                self.needs[id] = {name}.union(*chains.values())
