"""``novacron identity``: give a cloned node its own id."""

from __future__ import annotations

import argparse

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.output.result import print_result
from novacron.cli.stored import StoredNode


def assign_new_node_id(args: argparse.Namespace) -> int:
    from novacron.cluster.trust.separation import detach_clone

    node = StoredNode(args, change=True)
    result = detach_clone(node.directory, node.settings)
    lines = [f"This node's id is now {result.node_id}; the original keeps {result.before}."]
    lines += [f"Quarantined the original node's {path}" for path in result.set_aside]
    if result.outside:
        lines.append(
            "The certificate is from an external CA: get one for the new id before booting."
        )
    elif result.had_joined:
        lines.append(
            "This node is not in a cluster. To join the original's cluster, create a token on the CA's node (novacron token create --role node), then run: novacron join HOST --token-file FILE"
        )
    return print_result(args, result._asdict(), lines)


COMMANDS = [
    Group(
        "identity - Give a cloned node its own id",
        "A node's id is stored in its data directory, so a copy of that directory or of the host has\nthe same id. Peers ignore both nodes while two run with the same id.",
        {"novacron identity new": "run on the stopped clone"},
        Command(
            "new - Assign a new id to a cloned node",
            "Give this node a new id, or the one in system.node_id. Run this on the stopped clone; the\noriginal needs no change. VMs, images, tokens and the audit log are kept. The original's\ncertificates and active transfers are quarantined. If interrupted, run the command again.",
            {"novacron identity new --data-dir /srv/copy": "for the clone in that directory"},
            assign_new_node_id,
            reach=DATA_DIRECTORY,
            exit_codes={
                "0": "the node has a new id",
                "1": "the id was not changed; see the error message",
            },
        ),
        files={
            "DATA_DIR/identity.json": "the node's id",
            "DATA_DIR/quarantine/": "files that belong to the original node",
        },
    )
]
