"""``novacron vm firmware``: change a stopped VM's firmware and Secure Boot, or renew its keys."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import Start
from novacron.cli.command import Command
from novacron.cli.options import DRY_RUN, Option, flag, one_of, option
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import VM

if TYPE_CHECKING:
    from novacron import responses


def _changes(args: argparse.Namespace) -> dict[str, object]:
    fields = ("firmware", "secure_boot", "chipset", "renew_keys")
    body = {name: value for name in fields if (value := getattr(args, name)) is not None}
    if not body:
        raise ArgumentError(
            "nothing to change",
            remedy="give --uefi, --bios, --secure-boot, --no-secure-boot, --chipset or --renew-keys; "
            "`novacron vm show` has the current settings",
        )
    return body


def _format_firmware(args: argparse.Namespace, task: responses.Task) -> str:
    result = cast("responses.FirmwareResult", task["result"])
    firmware = result["firmware"].upper() + (" with Secure Boot" if result["secure_boot"] else "")
    line = cell(f"{result['name']} has {firmware} on {result['chipset']}")
    if not result["trash"]:
        return f"nothing to change: {line}"
    return f"renewed the keys: {line}" if args.renew_keys else line


def _kind(name: str, help: str) -> Option:
    return option(f"--{name}", help, dest="firmware", action="store_const", const=name)


COMMANDS = [
    Command(
        "firmware - Change the firmware or renew Secure Boot keys",
        "Change the firmware or Secure Boot of a stopped VM, or renew its keys. Boot entries stay while the\nVM has UEFI, and the earlier firmware goes to the trash. Suspend BitLocker first, or have its\nrecovery key at hand.",
        {
            "novacron vm firmware desk --renew-keys": "trust Microsoft's 2023 certificates",
            "novacron vm firmware desk --no-secure-boot": "",
            "novacron vm firmware web --secure-boot --chipset q35": "",
        },
        Start("POST /vms/{name}/firmware", _format_firmware, _changes, notes=True),
        VM,
        one_of(_kind("uefi", "boot with UEFI"), _kind("bios", "boot with BIOS; ends Secure Boot")),
        option(
            "--secure-boot",
            "boot only signed code; implies UEFI, and requires q35",
            action=argparse.BooleanOptionalAction,
        ),
        option("--chipset", "change the chipset too", choices=("i440fx", "q35"), type=str.lower),
        flag(
            "--renew-keys",
            "add the certificates that the host's firmware package has and the VM lacks",
            default=None,
        ),
        DRY_RUN,
    )
]
