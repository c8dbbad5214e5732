"""``novacron pool``: manage storage pools."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options, quote_segment
from novacron.cli.client import client_for
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import EXIT_FAILED


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron pool`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "pool",
        "List and check storage pools",
        "Storage pools are the directories that hold disks and images. They are configured in vm.pools,\nand in vm.shared_pools if all nodes mount them.",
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
        "Accept the pool's current directory, although it is not the one that the node recorded. Do not\nuse this for a pool that is merely unmounted: new disks would be written to the mount point.",
        [("novacron pool accept fast", "after its disk was replaced")],
    )
    accept.add_argument("pool", metavar="POOL", help="storage pool name")
    add_shared_options(actions)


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
