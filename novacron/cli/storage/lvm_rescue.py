"""``novacron pool metadata``, ``pool restore``, ``pool former-vms`` and ``pool adopt``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Columns, quote_segment
from novacron.cli.command import Command
from novacron.cli.options import TASK, argument, flag, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import TaskRunner, with_notes
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_integer

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cli.client import NodeClient

_NO_FORMER_VMS = "the pool has no VM of a former cluster that is left to adopt"


def _format_metadata(args: argparse.Namespace, found: responses.PoolMetadata) -> str:
    state = f"damaged: {found['damage']}" if found["damage"] else "intact"
    lines = [f"the metadata on {found['device']} is {state}"]
    if found["second_area"] == "damaged":
        lines.append("its copy at the end of the LUN is damaged")
    if not found["doubt"]:
        lines.append(f"version {found['latest']} is the latest")
    elif found["latest"]:
        lines.append(f"version {found['latest']} may not be the latest, because {found['doubt']}")
    else:
        lines.append(found["doubt"])
    rows = [
        [
            one["version"],
            one["saved_at"] and format_time(one["saved_at"]),
            one["volumes"],
            [*(["the LUN"] if one["on_device"] else []), *one["nodes"]],
        ]
        for one in found["versions"]
    ]
    listing = [table(["version", "saved", "volumes", "copies"], rows)] if rows else []
    return "\n".join([*map(cell, lines), *listing])


def _format_restored(args: argparse.Namespace, done: responses.RestoredPool) -> str:
    pool = done["pool"]
    if done["repaired"] == "nothing":
        return cell(f"the metadata of pool {pool} is intact; nothing was written")
    if done["repaired"] == "second-area":
        return cell(f"rewrote the copy of the metadata at the end of the LUN of pool {pool}")
    line = f"restored version {done['version']} of the metadata of pool {pool}"
    if done["is_latest"]:
        line += f", which is the latest; run `novacron pool check {pool}` on each node, and start the VMs"
    else:
        line += f"; run `novacron pool check {pool}` on each node, and inspect each disk before its VM starts"
    return "\n".join(map(cell, (line, *done["notes"])))


def adopt_vms(args: argparse.Namespace) -> int:
    path = f"pools/{quote_segment(args.pool)}"

    def start(vm: str, client: NodeClient) -> responses.TaskStarted:
        request = {"vm": vm, "hosts_are_off": args.hosts_are_off}
        started: responses.TaskStarted = client.post(f"{path}/adopt", request)
        return started

    def summarize(task: responses.Task) -> str:
        name = cell(task["subject"])
        return with_notes(f"adopted {name}; start it with `novacron vm start {name}`", task)

    with TaskRunner(args) as runner:
        if not (vms := args.vms):
            found: responses.FormerVms = runner.client.get(f"{path}/former-vms")
            vms = [vm["id"] for vm in found["vms"]]
        if not vms:
            return print_result(args, {"tasks": []}, _NO_FORMER_VMS)
        return runner.run([partial(start, vm) for vm in vms], summarize, several=True)


COMMANDS = [
    Command(
        "metadata - List the saved versions of an LVM pool's metadata",
        "The metadata says where each disk is on the LUN. Every host that uses the pool saves its last 50\nversions. This shows who has which, and whether the latest is certain.",
        {"novacron pool metadata san": ""},
        Call("GET /pools/{pool}/metadata", _format_metadata),
        argument("POOL", "storage pool name"),
    ),
    Command(
        "restore - Restore an LVM pool's damaged metadata",
        "Write the latest version of the metadata back to the LUN. Stop the pool's VMs first. A version that\nis older, or not certain to be the latest, needs --force: its disks may show other VMs' data.",
        {"novacron pool restore san": "after the start of the LUN was overwritten"},
        Call(
            "POST /pools/{pool}/restore",
            _format_restored,
            lambda args: {"version": args.metadata_version, "force": args.force},
        ),
        argument("POOL", "storage pool name"),
        option(
            "--version NUMBER",
            "a version that `pool metadata` lists (default: the latest)",
            dest="metadata_version",
            type=partial(parse_integer, 1, 2**31),
        ),
        flag("--force", "also if that version is not certain to be the latest"),
    ),
    Command(
        "former-vms - List the VMs that a former cluster has left in an LVM pool",
        "List the VMs that `pool adopt` can bring into this cluster, after `pool add --take-over`.",
        {"novacron pool former-vms san": ""},
        Call(
            "GET /pools/{pool}/former-vms",
            Columns("vms", "name id former_node was_running obstacle", empty=_NO_FORMER_VMS),
        ),
        argument("POOL", "storage pool name"),
    ),
    Command(
        "adopt - Adopt the VMs that a former cluster has left in an LVM pool",
        "Make them stopped VMs of this node, with their disks and snapshots. This is refused while a host\noutside this cluster can write to the LUN; `pool add --take-over --preempt` locks those out.",
        {"novacron pool adopt san": "all of them", "novacron pool adopt san db web": ""},
        adopt_vms,
        argument("POOL", "storage pool name"),
        argument("VM", "a VM's name or id (default: all)", dest="vms", nargs="*"),
        flag(
            "--hosts-are-off",
            "confirm that no former host reaches the LUN; required without SCSI reservations",
        ),
        TASK,
    ),
]
