"""``novacron vm``: virtual machines."""

from __future__ import annotations

from novacron.cli.actions import add_group, add_shared_options
from novacron.cli.stored import Subparsers
from novacron.cli.vm import (
    access,
    archives,
    create,
    disks,
    migrate,
    placement,
    power,
    recover,
    show,
    snapshots,
)


def register(subparsers: Subparsers) -> None:
    """Add ``vm`` and its actions."""
    actions = add_group(
        subparsers,
        "vm",
        "virtual machines: create, list, reach, change them",
        "Create virtual machines on the node of this host, look at those of all nodes, reach and change\n"
        "them. Without an action it lists. A NAME may also be a machine's id, or its first four or more\n"
        "characters, and NAME@NODE where several nodes have one of that name.",
        [
            ("novacron vm create web --image debian-12 --publish 8080:80", "create and start one"),
            ("novacron vm", "what there is"),
            ("novacron vm console web", "its serial console; Ctrl-] leaves"),
            ("novacron vm stop web && novacron vm delete web", "be rid of it"),
        ],
    )
    for module in (
        create,
        show,
        power,
        access,
        snapshots,
        disks,
        archives,
        migrate,
        recover,
        placement,
    ):
        module.register(actions)
    add_shared_options(actions)
