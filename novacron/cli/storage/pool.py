"""``novacron pool``: manage storage pools."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options, quote_segment
from novacron.cli.client import client_for
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.storage import give_up
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import EXIT_FAILED
from novacron.cli.vm.arguments import parse_name, read_secret


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron pool`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "pool",
        "List, add and check storage pools",
        "Storage pools hold disks and images. Directories are configured in vm.pools, and in\nvm.shared_pools if all nodes mount them. Pools in Ceph are added with `pool add`.",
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
    _register_ceph_actions(actions)
    add_shared_options(actions)


def _register_ceph_actions(actions: Subparsers) -> None:
    add = add_node_action(
        actions,
        "add",
        add_ceph_pool,
        "Add a pool in Ceph",
        "Add a pool of an existing Ceph cluster to all nodes. Adding it again updates its monitors and key.",
        [
            (
                "novacron pool add fast --rbd vms --ceph-config ceph.conf --keyring novacron.keyring",
                "",
            )
        ],
    )
    add.add_argument("pool", type=parse_name, metavar="NAME", help="storage pool name")
    add.add_argument("--rbd", required=True, metavar="POOL", help="the pool's name in Ceph")
    add.add_argument(
        "--ceph-config", required=True, metavar="FILE", help="a ceph.conf with mon_host"
    )
    add.add_argument(
        "--keyring",
        required=True,
        metavar="FILE",
        help="the client's keyring; - for standard input",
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
        remove_ceph_pool,
        "Remove a pool in Ceph",
        "Remove an empty pool and its key from all nodes. Nothing is deleted in Ceph.",
        [("novacron pool remove fast", "")],
    )
    remove.add_argument("pool", metavar="POOL", help="storage pool name")
    remove.add_argument(
        "--force",
        action="store_true",
        help="also if it is unreachable or in use; its VMs then cannot start",
    )


def add_ceph_pool(args: argparse.Namespace) -> int:
    request = {"name": args.pool, "rbd_pool": args.rbd.strip(), "ceph_user": args.ceph_user.strip()}
    request |= {"ceph_config": read_secret(args.ceph_config), "keyring": read_secret(args.keyring)}
    pool = client_for(args).post("pools", request)
    text = f"added pool {pool['name']} at {pool['path']}"
    if pool.get("state") == "given-up":
        text += (
            f"; that name was given up, so run `novacron pool accept {pool['name']}` on each node"
        )
    return print_result(args, pool, cell(text))


def remove_ceph_pool(args: argparse.Namespace) -> int:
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
