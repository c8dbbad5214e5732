"""``novacron pool``: manage storage pools."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options, quote_segment
from novacron.cli.client import client_for
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.storage import give_up
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import EXIT_FAILED
from novacron.cli.vm.arguments import parse_name, read_secret


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron pool`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "pool",
        "List, add and check storage pools",
        "Storage pools hold disks and images. A node's own directories are configured in vm.pools.\nShared directories and pools in Ceph are added to all nodes with `pool add`.",
        [("novacron pool", "show the free space")],
    )
    add_node_action(
        actions,
        "list",
        list_storage_pools,
        "List storage pools",
        "List the pools, with their space and the nodes that share them.",
        [("novacron pool list --json", "")],
    )
    check = add_node_action(
        actions,
        "check",
        check_pool_consistency,
        "Check pools for orphaned or missing files",
        "Compare records, backing chains and files, and report what is orphaned, missing or broken.\nExits with 1 if any problem remains.",
        [
            ("novacron pool check", "all pools; changes nothing"),
            ("novacron pool check fast --repair", "clean up the pool fast"),
        ],
    )
    check.add_argument("pool", nargs="?", metavar="POOL", help="check only this storage pool")
    check.add_argument(
        "--repair", action="store_true", help="move orphans to the trash, and finish pending merges"
    )
    accept = add_node_action(
        actions,
        "accept",
        accept_new_pool_directory,
        "Accept a new or replaced directory for a pool",
        "Accept the pool's current directory, although it is not the one that the node recorded. Do not\nuse this for a pool that is merely unmounted: new disks would be written to the mount point.\nIt also returns a pool that was given up to use.",
        [("novacron pool accept fast", "after its disk was replaced")],
    )
    accept.add_argument("pool", metavar="POOL", help="storage pool name")
    give_up.register(actions)
    _register_add_and_remove(actions)
    add_shared_options(actions)


def _register_add_and_remove(actions: Subparsers) -> None:
    add = add_node_action(
        actions,
        "add",
        add_pool,
        "Add a shared directory or a pool in Ceph",
        "Add a pool to all nodes, also to those that are down or join later. Each node checks that a shared\ndirectory is the same storage. Adding a Ceph pool again updates its monitors and key.",
        [
            ("novacron pool add team --shared /mnt/team", "a directory that every host mounts"),
            (
                "novacron pool add fast --rbd vms --ceph-config ceph.conf --keyring novacron.keyring",
                "",
            ),
        ],
    )
    add.add_argument("pool", type=parse_name, metavar="NAME", help="storage pool name")
    kind = add.add_mutually_exclusive_group(required=True)
    kind.add_argument("--shared", metavar="MOUNTPOINT", help="where every host mounts the storage")
    kind.add_argument("--rbd", metavar="POOL", help="the pool's name in Ceph")
    add.add_argument("--ceph-config", metavar="FILE", help="with --rbd: a ceph.conf with mon_host")
    add.add_argument(
        "--keyring",
        metavar="FILE",
        help="with --rbd: the client's keyring; - for standard input",
    )
    add.add_argument(
        "--ceph-user",
        default="",
        metavar="NAME",
        help="the client (default: the keyring's only one)",
    )
    remove = add_node_action(
        actions,
        "remove",
        remove_pool,
        "Remove a shared directory or a pool in Ceph",
        "Remove an empty pool, and a Ceph pool's key, from all nodes. No data is deleted.",
        [("novacron pool remove fast", "")],
    )
    remove.add_argument("pool", metavar="POOL", help="storage pool name")
    remove.add_argument(
        "--force",
        action="store_true",
        help="also if it is unreachable or in use; its VMs then cannot start",
    )


def add_pool(args: argparse.Namespace) -> int:
    what = f"cannot add pool {args.pool}"
    if args.shared is not None:
        if args.ceph_config or args.keyring or args.ceph_user:
            raise ArgumentError(what, why="the options for Ceph apply only to --rbd")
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
    return print_result(args, pool, "\n".join(map(cell, (text, *pool.get("notes", ())))))


def remove_pool(args: argparse.Namespace) -> int:
    query = "?force=true" if args.force else ""
    response = client_for(args).delete(f"pools/{quote_segment(args.pool)}{query}")
    return print_result(args, response, cell(f"removed pool {response['deleted']}"))


def list_storage_pools(args: argparse.Namespace) -> int:
    response = client_for(args).get("pools")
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
    return print_result(args, response, "\n".join(lines))


def check_pool_consistency(args: argparse.Namespace) -> int:
    report = client_for(args).post("pools/check", {"pool": args.pool, "repair": args.repair})
    lines = []
    for finding in report["findings"]:
        where = "/".join(filter(None, (finding["pool"], finding["file"])))
        lines.append(cell(f"{finding['kind']}: {where}: {finding['summary']}"))
        done = "moved to the trash" if finding["kind"] == "orphan" else "repaired"
        lines.append("  " + (done if finding["repaired"] else cell(finding["remedy"])))
    print_result(
        args, report, "\n".join(lines) or "records, backing chains and files are consistent"
    )
    return 0 if report["clean"] else EXIT_FAILED


def accept_new_pool_directory(args: argparse.Namespace) -> int:
    """Make the node accept a storage pool's new or replaced directory as that pool."""
    pool = client_for(args).post(f"pools/{quote_segment(args.pool)}/accept", None)
    text = f"accepted {pool['path']} for pool {pool['name']}; `novacron pool check` lists missing files"
    return print_result(args, pool, cell(text))
