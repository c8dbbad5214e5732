"""``novacron pool``: manage storage pools."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call
from novacron.cli.client import client_for
from novacron.cli.command import Command, Group
from novacron.cli.options import DRY_RUN, argument, flag, one_of, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.storage import give_up, lvm_pools, lvm_rescue
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import parse_name, read_secret

if TYPE_CHECKING:
    from novacron import responses

_FENCES = {"locks": "the lost host's NFS locks", "watchdog": "the lost host's watchdog"}


def add_pool(args: argparse.Namespace) -> int:
    what = f"cannot add pool {args.pool}"
    pool: responses.AddedPool
    if args.rbd is None and (args.ceph_config or args.keyring or args.ceph_user):
        raise ArgumentError(what, why="the options for Ceph apply only to --rbd")
    if args.lvm is not None:
        return lvm_pools.add_lvm_pool(args)
    if args.take_over or args.preempt:
        raise ArgumentError(what, why="--take-over and --preempt apply only to --lvm")
    if args.shared is not None:
        if not args.shared.startswith("/") or not args.shared.strip("/"):
            why = "--shared needs the absolute path of a directory on the hosts"
            raise ArgumentError(what, why=why, remedy="give a path such as /mnt/team")
        pool = client_for(args).post("shared-pools", {"name": args.pool, "path": args.shared})
    else:
        if not (args.ceph_config and args.keyring):
            raise ArgumentError(what, why="--rbd requires --ceph-config and --keyring")
        request = {
            "name": args.pool,
            "rbd_pool": args.rbd.strip(),
            "ceph_user": args.ceph_user.strip(),
        }
        request |= {
            "ceph_config": read_secret(args.ceph_config),
            "keyring": read_secret(args.keyring),
        }
        pool = client_for(args).post("pools", request)
    text = f"added pool {pool['name']} at {pool['path']}"
    if pool.get("nodes"):
        text += f" on {', '.join(pool['nodes'])}"
    if pool.get("state") == "given-up":
        text += (
            f"; that name was given up, so run `novacron pool accept {pool['name']}` on each node"
        )
    lines = [text, *pool.get("notes", ())]
    if fence := _FENCES.get(pool.get("fence") or ""):
        lines.append(f"a fail-over waits up to {pool['fence_seconds']:.0f} s for {fence}")
    status = print_result(args, pool, "\n".join(map(cell, lines)))
    warnings = filter(None, [*pool.get("warnings", ()), pool.get("fence_risk")])
    print_warning(args, (f"novacron: warning: {cell(one)}" for one in warnings))
    return status


def _format_removed(args: argparse.Namespace, response: responses.Deleted) -> str:
    return cell(f"removed pool {response['deleted']}")


def _format_pools(args: argparse.Namespace, response: responses.PoolList) -> str:
    rows = [
        [
            pool["name"],
            None if pool["size_bytes"] is None else format_size(pool["size_bytes"]),
            None if pool["free_bytes"] is None else format_size(pool["free_bytes"]),
            pool["shared"],
            pool.get("state"),
            ", ".join(pool.get("nodes", ())) or None,
            pool["path"],
        ]
        for pool in response["pools"]
    ]
    lines = [table(("name", "size", "free", "shared", "state", "nodes", "path"), rows)]
    lines += [cell(pool["why"]) for pool in response["pools"] if pool.get("why")]
    lines += [
        cell(f"pool {pool['name']} refuses fail-over: {why}")
        for pool in response["pools"]
        if (why := pool.get("no_failover"))
    ]
    return "\n".join(lines)


def _format_pool(args: argparse.Namespace, pool: responses.Pool) -> str:
    size, free = pool["size_bytes"], pool["free_bytes"]
    values = {
        "name": pool["name"],
        "driver": pool.get("driver", "directory"),
        "path": pool["path"],
        "id": pool["id"],
        "state": pool["state"],
        "shared": pool["shared"],
        "nodes": ", ".join(pool.get("nodes", ())) or None,
        "size": None if size is None else format_size(size),
        "free": None if free is None else format_size(free),
    }
    problems = {"problem": pool["why"], "no fail-over": pool.get("no_failover")}
    return pairs(values | {name: text for name, text in problems.items() if text})


def _format_findings(args: argparse.Namespace, report: responses.PoolReport) -> str:
    lines = []
    for finding in report["findings"]:
        where = "/".join(filter(None, (finding["pool"], finding["file"])))
        lines.append(cell(f"{finding['kind']}: {where}: {finding['summary']}"))
        done = "moved to the trash" if finding["kind"] == "orphan" else "repaired"
        lines.append("  " + (done if finding["repaired"] else cell(finding["remedy"])))
    return "\n".join(lines) or "records, backing chains and files are consistent"


def _format_accepted(args: argparse.Namespace, pool: responses.Pool) -> str:
    return f"accepted {cell(pool['path'])} for pool {cell(pool['name'])}; `novacron pool check` lists missing files"


COMMANDS = [
    Group(
        "pool - List, add and check storage pools",
        "Storage pools hold disks and images. A node's own directories are configured in vm.pools.\nShared directories, pools in Ceph and LVM pools are added with `pool add`.",
        {"novacron pool": "show the free space"},
        Command(
            "list - List storage pools",
            "List the pools, with their space and the nodes that share them.",
            {"novacron pool list --json": ""},
            Call("GET /pools", _format_pools),
            watch="image",
        ),
        Command(
            "show - Show a storage pool",
            "Show a pool as this node sees it, with the reason if it is unusable or refuses fail-over.",
            {"novacron pool show local": ""},
            Call("GET /pools/{pool}", _format_pool),
            argument("POOL", "storage pool name"),
        ),
        Command(
            "check - Check pools for orphaned or missing files",
            "Compare records, backing chains and files, and report what is orphaned, missing or broken.\nExits with 1 if any problem remains.",
            {
                "novacron pool check": "all pools; changes nothing",
                "novacron pool check fast --repair": "clean up the pool fast",
            },
            Call(
                "POST /pools/check",
                _format_findings,
                lambda args: {"pool": args.pool, "repair": args.repair},
                succeeded=lambda report: report["clean"],
            ),
            argument("POOL", "check only this storage pool", nargs="?"),
            flag("--repair", "move orphans to the trash, and finish pending merges"),
        ),
        Command(
            "accept - Accept a new or replaced directory for a pool",
            "Accept the pool's current directory, although it is not the one that the node recorded. Do not\nuse this for a pool that is merely unmounted: new disks would be written to the mount point.\nIt also returns a pool that was given up to use.",
            {"novacron pool accept fast": "after its disk was replaced"},
            Call("POST /pools/{pool}/accept", _format_accepted),
            argument("POOL", "storage pool name"),
        ),
        *give_up.COMMANDS,
        Command(
            "add - Add a shared directory, a Ceph pool or a LUN",
            "Add a pool to all nodes, also to those that are down or join later. Each node checks that a shared\ndirectory is the same storage, and a warning names the hosts that do not share their file locks.\nAdding a Ceph pool again updates its monitors and key. With --lvm, an empty device becomes a\nvolume group: a shared pool if other nodes see it, and else a local one. Adding it again shares a\nlocal pool, and repeats the test of SCSI reservations.",
            {
                "novacron pool add team --shared /mnt/team": "a directory that every host mounts",
                "novacron pool add fast --rbd vms --ceph-config ceph.conf --keyring novacron.keyring": "",
                "novacron pool add san --lvm /dev/mapper/mpatha": "an iSCSI or Fibre Channel LUN",
            },
            add_pool,
            argument("NAME", "storage pool name", dest="pool", type=parse_name),
            one_of(
                option("--shared MOUNTPOINT", "where every host mounts the storage"),
                option("--rbd POOL", "the pool's name in Ceph"),
                option("--lvm DEVICE", "an empty block device of this node's host"),
                required=True,
            ),
            option("--ceph-config FILE", "with --rbd: a ceph.conf with mon_host"),
            option("--keyring FILE", "with --rbd: the client's keyring; - for standard input"),
            option("--ceph-user NAME", "the client (default: the keyring's only one)", default=""),
            flag("--take-over", "with --lvm: its pool's former node or cluster is gone for good"),
            flag(
                "--preempt", "with --take-over: lock all hosts outside this cluster out of the LUN"
            ),
        ),
        *lvm_pools.COMMANDS,
        *lvm_rescue.COMMANDS,
        Command(
            "remove - Remove a pool that was added with pool add",
            "Remove an empty pool, and a Ceph pool's key, from all nodes. No data is deleted.",
            {"novacron pool remove fast": ""},
            Call(
                "DELETE /pools/{pool}",
                _format_removed,
                query=lambda args: {"force": "true" if args.force else None},
            ),
            argument("POOL", "storage pool name"),
            flag("--force", "also if it is unreachable or in use; its VMs then cannot start"),
            DRY_RUN,
        ),
        default="list",
    )
]
