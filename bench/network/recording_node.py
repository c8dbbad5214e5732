"""Run a node that records when its VMs stop and resume: ``python -m MODULE FILE …``.

QEMU's monitor serves one client, so only the node sees these events. Each becomes a line of FILE
with QEMU's own timestamp. The remaining arguments go to ``novacron.boot``.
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
    if message.get("event") in ("STOP", "RESUME"):
        at = message["timestamp"]
        _events.write(f"{message['event']} {at['seconds']}.{at['microseconds']:06}\n")
    return message


qmp._parse_message = _parse_and_record
sys.exit(main(sys.argv[2:]))
