"""``novacron vm``: manage VMs."""

from __future__ import annotations

from novacron.cli.actions import add_group, add_shared_options
from novacron.cli.stored import Subparsers
from novacron.cli.vm import (
    access,
    archives,
    cdroms,
    create,
    disks,
    firewall,
    firmware,
    migrate,
    nics,
    placement,
    power,
    recover,
    show,
    snapshots,
)


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron vm`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "vm",
        "Create, start, stop, access and migrate VMs",
        "Manage the VMs of all nodes. The default action is `list`. NAME is a VM's name, NAME@NODE if that is ambiguous, or at least four characters of its id.",
        [
            ("novacron vm create web --image debian-12 --publish 8080:80", ""),
            ("novacron vm console web", ""),
            ("novacron vm stop web && novacron vm delete web", ""),
        ],
    )
    for module in (
        create,
        show,
        power,
        access,
        snapshots,
        disks,
        cdroms,
        firmware,
        nics,
        firewall,
        archives,
        migrate,
        recover,
        placement,
    ):
        module.register(actions)
    add_shared_options(actions)
