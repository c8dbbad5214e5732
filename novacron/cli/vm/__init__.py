"""``novacron vm``: manage VMs."""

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
    actions = add_group(
        subparsers,
        "vm",
        "Create and manage VMs",
        "Create, list, access and change VMs across the cluster. The default action is `list`. NAME may\nalso be a VM's id, an id prefix of at least four characters, or NAME@NODE if several nodes have\na VM of that name.",
        [
            ("novacron vm create web --image debian-12 --publish 8080:80", "create and start a VM"),
            ("novacron vm", "list VMs"),
            ("novacron vm console web", "open the serial console; Ctrl-] detaches"),
            ("novacron vm stop web && novacron vm delete web", "stop and delete a VM"),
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
