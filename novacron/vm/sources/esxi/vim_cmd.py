"""Reads what ``vim-cmd`` prints. Pure.

It does not escape text, so a VM's annotation can look like more of its output. Therefore the first
occurrence of a field counts, and each listed id is looked up.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import unquote

from novacron.record import Record
from novacron.vm.sources.model import Startup, State, printable

ID: Final = "[1-9][0-9]{0,9}"
NOT_FOUND: Final = "Unable to find a VM corresponding to"
_STATES: Final[Mapping[str, State]] = {
    "poweredOn": "running",
    "poweredOff": "stopped",
    "suspended": "suspended",
}
_AUTOSTART: Final = {
    "startAction": "none",
    "startDelay": "-1",
    "startOrder": "-1",
    "stopAction": "systemDefault",
    "stopDelay": "-1",
    "waitForHeartbeat": "systemDefault",
}
"""The defaults of an entry, in the order of the arguments of ``update_autostartentry``."""


class Summary(Record):
    name: str
    state: State
    vmx_path: str  # empty if ESXi cannot read the file
    has_tools: bool
    """Whether VMware Tools run in the guest."""


def fields(output: str) -> dict[str, str]:
    found = re.findall(r"""(?m)^ *(\w+) = ["']?(.*?)["']?,? ?$""", output)
    return dict(reversed(found))


def listed_ids(output: str) -> list[str]:
    """Read ``getallvms``, with its error output."""
    found = re.findall(rf"(?m)^({ID}) [^\[\n]*\[.*\.vmt?x\b|^Skipping invalid VM '({ID})'", output)
    return [*dict.fromkeys(valid or invalid for valid, invalid in found)]


def read_summary(output: str) -> Summary | None:
    told = fields(output)
    if told.get("powerState") not in _STATES:
        return None
    place = re.fullmatch(r"\[([^\]/]+)\] (.+)", told.get("vmPathName", ""))
    is_readable = told.get("connectionState") == "connected"
    return Summary(
        name=printable(unquote(told.get("name", "")), 255),
        state=_STATES[told["powerState"]],
        vmx_path=f"/vmfs/volumes/{place[1]}/{place[2]}" if place and is_readable else "",
        has_tools=told.get("toolsRunningStatus", "guestToolsNotRunning") != "guestToolsNotRunning",
    )


def read_autostart(output: str) -> dict[str, Startup]:
    """Read ``get_autostartseq``. The details of a VM's startup are its whole entry."""
    startups = {}
    for told in map(fields, output.split("}")):
        if key := re.fullmatch(f"vim.VirtualMachine:({ID})", told.get("key", "")):
            entry = {name: printable(told.get(name, one), 40) for name, one in _AUTOSTART.items()}
            is_on = entry["startAction"].lower() in ("poweron", "systemdefault")
            startups[key[1]] = Startup(autostart=is_on, details=entry)
    return startups


def start_order(startup: Startup) -> int | None:
    order = startup.details.get("startOrder", "")
    return int(order) if re.fullmatch("[0-9]{1,9}", order) else None


def autostart_arguments(startup: Startup, others: Iterable[Startup]) -> list[str]:
    """Return the entry for a VM, given the present ones of the host's *others*.

    ESXi refuses a start order without a start action, and one that would leave a gap.
    """
    entry = {name: startup.details.get(name, default) for name, default in _AUTOSTART.items()}
    order = start_order(startup) if startup.autostart else None
    last = sum(start_order(one) is not None for one in others) + 1
    entry["startOrder"] = str(min(order, last) if order else -1)
    if not startup.autostart:
        entry["startAction"] = "none"
    elif entry["startAction"] == "none":
        entry["startAction"] = "powerOn"
    return [*entry.values()]


def fault(output: str) -> str:
    """Return the message of a failed command, which may be a whole fault object."""
    return printable(fields(output).get("msg") or output.strip().rpartition("\n")[2])
