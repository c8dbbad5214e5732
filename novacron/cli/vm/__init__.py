"""``novacron vm``: manage VMs."""

from __future__ import annotations

from novacron.cli.command import Group
from novacron.cli.vm import (
    access,
    archives,
    cdroms,
    check,
    create,
    disks,
    firewall,
    firmware,
    migrate,
    nics,
    placement,
    power,
    rebuild,
    recover,
    show,
    snapshots,
)

COMMANDS = [
    Group(
        "vm - Create, start, stop, access and migrate VMs",
        "Manage the VMs of all nodes. The default action is `list`. NAME is a VM's name, NAME@NODE if that is ambiguous, or at least four characters of its id.",
        {
            "novacron vm create web --image debian-12 --publish 8080:80": "",
            "novacron vm console web": "",
            "novacron vm stop web && novacron vm delete web": "",
        },
        *create.COMMANDS,
        *show.COMMANDS,
        *check.COMMANDS,
        *power.COMMANDS,
        *access.COMMANDS,
        *snapshots.COMMANDS,
        *disks.COMMANDS,
        *cdroms.COMMANDS,
        *firmware.COMMANDS,
        *rebuild.COMMANDS,
        *nics.COMMANDS,
        *firewall.COMMANDS,
        *archives.COMMANDS,
        *migrate.COMMANDS,
        *recover.COMMANDS,
        *placement.COMMANDS,
        default="list",
        synonyms=True,
    )
]
