"""Exit statuses of a node and of the commands around it; part of the public interface."""

from __future__ import annotations

from typing import Final

OK: Final = 0  # stopped cleanly
FAILED: Final = 1  # the boot failed and was rolled back, or the node could not continue
USAGE: Final = 2
DEGRADED: Final = 3  # only with --exit-when-ready
CONFIG: Final = 78  # EX_CONFIG of sysexits.h, which systemd knows as well
INTERRUPTED: Final = 130  # only a command: 128 + SIGINT, by shell convention
