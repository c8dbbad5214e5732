"""Run a node that records when its VMs stop, migrate and resume: ``python -m MODULE FILE …``.

QEMU's monitor serves one client, so only the node sees these events. Each becomes a line of FILE
with QEMU's own timestamp. The remaining arguments go to ``novacron.boot``, except a leading
``--fixed-downtime-limit``: a migration then uses its whole ``max_downtime`` from the start, as plain
QEMU does. Another checkout's Python can run this file too.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from novacron.boot.__main__ import main
from novacron.vm.qemu import qmp

_events = Path(sys.argv[1]).open("a", buffering=1)  # noqa: SIM115  (as long as the process)
_parse = qmp._parse_message


def _parse_and_record(line: bytes) -> Any:
    message: Any = _parse(line)
    name = message.get("event")
    if name == "MIGRATION":
        name = message["data"]["status"]
    if name in ("STOP", "device", "completed", "RESUME"):
        at = message["timestamp"]
        _events.write(f"{name} {at['seconds']}.{at['microseconds']:06}\n")
    return message


qmp._parse_message = _parse_and_record
_arguments = sys.argv[2:]
if _arguments[0] == "--fixed-downtime-limit":
    from unittest import mock

    mock.patch("novacron.vm.live.migration.INITIAL_DOWNTIME_RATIO", 1.0).start()
    del _arguments[0]
sys.exit(main(_arguments))
