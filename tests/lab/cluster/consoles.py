"""What the counting guests of installed hosts have said (tests/trials/counters.py)."""

from __future__ import annotations

import re
from pathlib import Path

from novacron.vm.qemu.command_line import CONSOLE_LOG
from tests.lab.cluster.kernels import Kernel
from tests.lab.cluster.nodes import DATA
from tests.trials.counters import Counters

# A node removes the console of a VM that it gives up, so each gets a second link.
_READ_CONSOLES = f"""
    cd {DATA}; [ -d kept ] || mkdir kept
    for console in vm/run/*/{CONSOLE_LOG}; do
      [ -e "$console" ] || continue
      for kept in kept/*; do [ "$kept" -ef "$console" ] && continue 2; done
      id=${{console%/*}}; ln "$console" "kept/${{id##*/}}.$$" || true
    done
    tail -v -n +1 kept/* || true
"""


class Consoles(Counters):
    """Judges the copies that :meth:`fetch` has put into *folder*."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        super().__init__(folder)

    def stamps(self, id: str) -> dict[int, int]:
        """Each number that the guest has confirmed, with the time stamp that it said beside it."""
        self.latest()
        return {int(number, 8): int(stamp, 8) for number, stamp in self._lines[id]}

    def has_said(self, id: str, pattern: bytes) -> bool:
        copies = self._root.glob(f"*/vm/run/{id}/{CONSOLE_LOG}")
        return any(re.search(pattern, copy.read_bytes()) for copy in copies)

    def fetch(self, *hosts: Kernel) -> None:
        for host in hosts:
            parts = re.split(r"==> kept/([\w-]+)\.\d+ <==", host.shell(_READ_CONSOLES))
            for id in set(parts[1::2]):
                copy = self._root / host.name / "vm/run" / id / CONSOLE_LOG
                copy.parent.mkdir(parents=True, exist_ok=True)
                texts = zip(parts[1::2], parts[2::2], strict=True)
                copy.write_text("".join(text for owner, text in texts if owner == id))
