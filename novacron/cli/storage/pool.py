"""``novacron pool``: where disks and images lie."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options, part
from novacron.cli.client import client_for
from novacron.cli.output.progress import size
from novacron.cli.output.tables import cell, print_answer, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import FAILED


def register(subparsers: Subparsers) -> None:
    """Add ``pool`` and its actions."""
    actions = add_group(
        subparsers,
        "pool",
        "where disks and images lie",
        "The directories that disks and images lie in. The configuration names them: vm.pools, and\n"
        "vm.shared_pools for those that all nodes mount.",
        [("novacron pool", "how much room there is")],
    )
    add_node_action(
        actions,
        "list",
        list_pools,
        "list the pools",
        "List the pools, with their space and the nodes that share them.",
        [("novacron pool list --json", "for scripts")],
    )
    check = add_node_action(
        actions,
        "check",
        check_pools,
        "compare the pools with the records",
        "Compare records, backing chains and files, and name what is orphaned, missing or broken.\n"
        "Exits with 1 if anything remains to be done.",
        [
            ("novacron pool check", "all pools; changes nothing"),
            ("novacron pool check fast --repair", "clean up the pool fast"),
        ],
    )
    check.add_argument("pool", nargs="?", metavar="POOL", help="only this pool")
    check.add_argument(
        "--repair", action="store_true", help="move orphans to the trash, and finish pending merges"
    )
    accept = add_node_action(
        actions,
        "accept",
        accept_pool,
        "take a new or replaced directory for a pool",
        "Take the pool's directory as it is now, although it is not the one that the node knows.\n"
        "Do not use this for a pool that is merely unmounted: new disks would land in the mount point.",
        [("novacron pool accept fast", "after its disk was replaced")],
    )
    accept.add_argument("pool", metavar="POOL", help="its name")
    add_shared_options(actions)


def list_pools(args: argparse.Namespace) -> int:
    answer = client_for(args).get("pools")
    rows = [
        [
            pool["name"],
            None if pool["size_bytes"] is None else size(pool["size_bytes"]),
            None if pool["free_bytes"] is None else size(pool["free_bytes"]),
            pool["shared"],
            pool.get("state"),
            ", ".join(pool.get("nodes", ())) or None,
            pool["path"],
        ]
        for pool in answer["pools"]
    ]
    lines = [table(("name", "size", "free", "shared", "state", "nodes", "path"), rows)]
    lines += [cell(pool["why"]) for pool in answer["pools"] if pool.get("why")]
    return print_answer(args, answer, "\n".join(lines))


def check_pools(args: argparse.Namespace) -> int:
    report = client_for(args).post("pools/check", {"pool": args.pool, "repair": args.repair})
    lines = []
    for finding in report["findings"]:
        where = "/".join(filter(None, (finding["pool"], finding["file"])))
        lines.append(cell(f"{finding['kind']}: {where}: {finding['summary']}"))
        done = "moved to the trash" if finding["kind"] == "orphan" else "repaired"
        lines.append("  " + (done if finding["repaired"] else cell(finding["remedy"])))
    print_answer(args, report, "\n".join(lines) or "records, backing chains and files agree")
    return 0 if report["clean"] else FAILED


def accept_pool(args: argparse.Namespace) -> int:
    pool = client_for(args).post(f"pools/{part(args.pool)}/accept", None)
    text = (
        f"{pool['path']} is now the pool {pool['name']}; `novacron pool check` names what it lacks"
    )
    return print_answer(args, pool, cell(text))
