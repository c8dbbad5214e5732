"""``novacron backup``: back up and restore VMs."""

from __future__ import annotations

from novacron.cli.backups import commands, giving, restores, schedules, status, targets
from novacron.cli.backups.files import command as files
from novacron.cli.command import Group

COMMANDS = [
    Group(
        "backup - Back up and restore VMs",
        "Back up VMs to encrypted restic repositories, and restore them. After a VM's first backup, only\nchanged blocks are read.",
        {
            "novacron backup target add vault /mnt/backup --password-file vault.password": "",
            "novacron backup create web --to vault": "",
            "novacron backup status": "is everything backed up?",
            "novacron backup restore web --from vault --name web-2": "",
        },
        *status.COMMANDS,
        *commands.COMMANDS,
        *giving.COMMANDS,
        *restores.COMMANDS,
        *files.COMMANDS,
        *schedules.COMMANDS,
        *targets.COMMANDS,
        default="list",
    )
]
