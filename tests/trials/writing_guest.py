"""A guest that writes to its memory and its disk all the time, and knows what it has lost."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from guest.archive import Archive
from guest.build import SOURCES, build, compile_static

MIGRATIONS = 100
MEMORY_MIB, DISK_MIB, WRITTEN_MIB = 160, 64, 8
_REPORT = (
    "rm -f /run/writer; killall -USR1 writer; "
    "while [ ! -e /run/writer ] && pidof writer >/dev/null; do usleep 50000; done; "
    "cat /run/writer || { cat /run/writer.log; false; }"
)


def build_initrd(path: Path) -> Path:
    """The small guest's initrd, followed by an archive with `writer`; Linux unpacks both."""
    extra = Archive()
    extra.add_file("bin/writer", compile_static(SOURCES / "writer.c"), executable=True)
    path.write_bytes(build(print)[1].read_bytes() + extra.finish())
    return path


class WritingGuest:
    def __init__(self, shell: Callable[[str], str]) -> None:
        """Start the writes. *shell* runs a line in the guest wherever it is, and raises if that fails."""
        self._shell = shell
        self._writes = 0
        shell("memory fill 16 && memory dirty 2000 8")
        shell(f"writer /dev/vda {WRITTEN_MIB} >/run/writer.log 2>&1")

    def losses(self) -> str:
        """Empty if nothing was ever lost. A guest that has rebooted or stopped writing fails."""
        report, checksum = self._shell(f"{_REPORT} && {{ memory check; true; }}").splitlines()
        writes, lost_blocks, lost_pages = map(int, report.split())
        assert writes > self._writes
        self._writes = writes
        if not lost_blocks and not lost_pages and checksum.startswith("good"):
            return ""
        log = self._shell("head -n 40 /run/writer.log")
        return f"{lost_blocks} disk blocks, {lost_pages} pages, checksum {checksum}\n{log}"
