"""``novacron pool add --lvm``, ``pool grow`` and ``pool unlock``."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call
from novacron.cli.client import WRITE_TIMEOUT_SECONDS, client_for
from novacron.cli.command import Command
from novacron.cli.options import argument, flag
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError

if TYPE_CHECKING:
    from novacron import responses

ADD_TIMEOUT_SECONDS = WRITE_TIMEOUT_SECONDS + 25  # The node gives this request as much more.


def add_lvm_pool(args: argparse.Namespace) -> int:
    device = args.lvm.strip()
    if not device.startswith("/") or not device.strip("/"):
        raise ArgumentError(
            f"cannot add pool {args.pool}",
            why="--lvm needs the absolute path of a block device, and not a volume group's name",
            remedy="give a path such as /dev/mapper/mpatha",
        )
    request = {"name": args.pool, "device": device, "take_over": args.take_over}
    request |= {"preempt": True} if args.preempt else {}  # An older node refuses the field.
    pool: responses.AddedLvmPool = client_for(args).post(
        "lvm-pools", request, timeout_seconds=ADD_TIMEOUT_SECONDS
    )
    kind = "shared" if pool["shared"] else "local"
    lines = [f"added {kind} pool {pool['name']} at {pool['path']} on {', '.join(pool['nodes'])}"]
    if pool["state"] == "given-up":
        lines.append(f"that name was given up, so run `novacron pool accept {pool['name']}`")
    if pool["failover"]:
        lines.append("SCSI reservations lock a host out, so its VMs can fail over")
    status = print_result(args, pool, "\n".join(map(cell, (*lines, *pool["notes"]))))
    if why := pool.get("no_failover"):
        print_warning(args, [cell(f"novacron: warning: the pool refuses fail-over: {why}")])
    return status


def _format_grown(args: argparse.Namespace, pool: responses.GrownPool) -> str:
    if not pool["added_bytes"]:
        return cell(f"pool {pool['name']} already uses its whole LUN; grow that on the array first")
    text = f"added {format_size(pool['added_bytes'])} to pool {pool['name']}"
    if pool["free_bytes"] is not None:
        text += f", which has {format_size(pool['free_bytes'])} free"
    return "\n".join(map(cell, (text, *pool["notes"])))


COMMANDS = [
    Command(
        "grow - Use the new space of an LVM pool's LUN",
        "Have every host read the size of the LUN again, and extend the pool over it. VMs keep running.",
        {"novacron pool grow san": "after the LUN was grown on the array"},
        Call("POST /pools/{pool}/grow", _format_grown),
        argument("POOL", "storage pool name"),
    ),
    Command(
        "unlock - Free an LVM pool's lock from a dead host",
        "Hosts change a shared volume group one at a time. If a host dies during a change, and the array\ncannot lock it out, the others wait. Switch that host off before you run this.",
        {"novacron pool unlock san node-b --node-is-off": ""},
        Call(
            "POST /pools/{pool}/unlock",
            "unlocked pool {pool}",
            lambda args: {"lost_node": args.lost_node, "node_is_off": args.node_is_off},
        ),
        argument("POOL", "storage pool name"),
        argument("NODE", "the node that holds the lock", dest="lost_node"),
        flag("--node-is-off", "confirm that its host is switched off; required"),
    ),
]
