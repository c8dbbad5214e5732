"""``novacron identity``: which node a data directory is."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group
from novacron.cli.output.tables import as_json
from novacron.cli.stored import StoredNode, Subparsers, add_action


def register(subparsers: Subparsers) -> None:
    """Add ``identity`` and its action."""
    actions = add_group(
        subparsers,
        "identity",
        "make a copied node a node of its own",
        "A node is its id, which lies in its data directory. A copy of that directory, or of\n"
        "the machine, is the same node: two that run at once are both left alone by the others.",
        [("novacron identity new", "on the copy, while it is stopped")],
        files={
            "DATA_DIR/identity.json": "the node's id",
            "DATA_DIR/quarantine/": "what was the original's alone",
        },
    )
    new = add_action(
        actions,
        "new",
        "give a copied node an id of its own",
        "Give this node a new id, or the one that system.node_id names. Run it on the copy, while that\n"
        "is stopped; the original needs nothing. Virtual machines, images, tokens and the audit log\n"
        "stay. The certificates and the transfers under way are the original's, and are set aside.\n"
        "Cut short anywhere, run it again.",
        [("novacron identity new --data-dir /srv/copy", "the copy that lies there")],
        {"0": "the node has a new id", "1": "it has not; the message says why, and what to do"},
    )
    new.set_defaults(run=take_new_id)


def take_new_id(args: argparse.Namespace) -> int:
    from novacron.cluster.separation import separate

    node = StoredNode(args, change=True)
    done = separate(node.directory, node.settings)
    if args.json:
        print(as_json(done._asdict()))
        return 0
    print(f"This node is {done.node_id} from now on; {done.before} is the original alone.")
    for path in done.set_aside:
        print(f"Set aside, since it is the original's: {path}")
    if done.outside:
        print("Its certificate comes from outside: have one issued for the new id before it boots.")
    elif done.had_joined:
        print(
            "It is of no cluster yet. To join that of the original, make a token on the authority's "
            "node (novacron token create --role node), then: novacron join HOST --token-file FILE"
        )
    return 0
