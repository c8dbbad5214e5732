"""``novacron vm start``, ``stop``, ``restart``, ``pause`` and ``resume``."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call
from novacron.cli.command import Command
from novacron.cli.options import DRY_RUN, QUIET, TASK, flag, option
from novacron.cli.output.tables import cell
from novacron.cli.stored import parse_duration
from novacron.cli.vm.arguments import VMS, drop_unset
from novacron.cli.vm.deletion import DELETE
from novacron.cli.vm.selection import NAMES_OR_TAG, StartOnSelection

if TYPE_CHECKING:
    from novacron import responses


def _format_state(args: argparse.Namespace, vm: responses.Vm) -> str:
    return f"{cell(vm['name'])} is {cell(vm['state'])}"


_FORCE = flag("-f --force", "power off immediately, without a guest shutdown")

COMMANDS = [
    Command(
        "start - Start VMs",
        "Start VMs and wait until they run.",
        {"novacron vm start web db": "", "novacron vm start --tag prod": "all with a tag"},
        StartOnSelection(
            "POST /vms/{names}/start",
            "{subject} is running",
            needs_nothing=lambda vm: vm["state"] == "running",
        ),
        NAMES_OR_TAG,
        DRY_RUN,
    ),
    Command(
        "stop - Stop VMs",
        "Ask the guests to shut down, and wait until they have. A guest that does not shut down in time\nkeeps running, and the command reports this.",
        {
            "novacron vm stop web db": "",
            "novacron vm stop --tag prod --node node-b": "those with a tag on one node",
        },
        StartOnSelection(
            "POST /vms/{names}/stop",
            "{subject} is stopped",
            lambda args: drop_unset({"force": args.force, "timeout": args.timeout}),
            # A VM that waits for its start would otherwise run soon after.
            needs_nothing=lambda vm: vm["state"] == "stopped" and vm.get("wanted") != "running",
        ),
        NAMES_OR_TAG,
        TASK,
        _FORCE,
        option(
            "-t --timeout TIME",
            "guest shutdown timeout: 90s, 5m (default: 60s)",
            type=parse_duration,
        ),
        DRY_RUN,
    ),
    Command(
        "restart - Restart VMs",
        "Shut the guests down and start them again, applying pending `novacron vm edit` changes.",
        {
            "novacron vm restart web": "",
            "novacron vm restart --tag prod": "stopped VMs stay stopped",
        },
        StartOnSelection(
            "POST /vms/{names}/restart",
            "{subject} was restarted",
            lambda args: {"force": args.force},
            needs_nothing=lambda vm: vm["state"] == "stopped",
        ),
        NAMES_OR_TAG,
        TASK,
        _FORCE,
        DRY_RUN,
    ),
    DELETE,
    Command(
        "pause - Pause VMs",
        "Pause VMs. They keep their memory and use no CPU time.",
        {"novacron vm pause web": ""},
        Call("POST /vms/{names}/pause", _format_state, collect="vms"),
        VMS,
        QUIET,
        DRY_RUN,
    ),
    Command(
        "resume - Resume paused VMs",
        "Resume VMs from where they were paused.",
        {"novacron vm resume web": ""},
        Call("POST /vms/{names}/resume", _format_state, collect="vms"),
        VMS,
        QUIET,
        DRY_RUN,
    ),
]
