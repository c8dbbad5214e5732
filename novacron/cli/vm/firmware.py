"""``novacron vm firmware``: change a stopped VM's firmware and Secure Boot, or renew its keys."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_node_action, add_task_options, quote_segment
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Task, TaskRunner, with_notes


def register(actions: Subparsers) -> None:
    """Add the ``vm firmware`` action to the parser."""
    parser = add_node_action(
        actions,
        "firmware",
        change_firmware,
        "Change the firmware or renew Secure Boot keys",
        "Change the firmware or Secure Boot of a stopped VM, or renew its keys. Boot entries stay while the\nVM has UEFI, and the earlier firmware goes to the trash. Suspend BitLocker first, or have its\nrecovery key at hand.",
        [
            ("novacron vm firmware desk --renew-keys", "trust Microsoft's 2023 certificates"),
            ("novacron vm firmware desk --no-secure-boot", ""),
            ("novacron vm firmware web --secure-boot --chipset q35", ""),
        ],
    )
    parser.add_argument("name", metavar="NAME", help="VM name")
    kinds = parser.add_mutually_exclusive_group()
    for kind, help in (("uefi", "boot with UEFI"), ("bios", "boot with BIOS; ends Secure Boot")):
        kinds.add_argument(
            f"--{kind}", dest="firmware", action="store_const", const=kind, help=help
        )
    parser.add_argument(
        "--secure-boot",
        action=argparse.BooleanOptionalAction,
        help="boot only signed code; implies UEFI, and requires q35",
    )
    parser.add_argument(
        "--chipset", choices=("i440fx", "q35"), type=str.lower, help="change the chipset too"
    )
    parser.add_argument(
        "--renew-keys",
        action="store_true",
        default=None,
        help="add the certificates that the host's firmware package has and the VM lacks",
    )
    add_task_options(parser)


def change_firmware(args: argparse.Namespace) -> int:
    fields = ("firmware", "secure_boot", "chipset", "renew_keys")
    body = {name: value for name in fields if (value := getattr(args, name)) is not None}
    if not body:
        raise ArgumentError(
            "nothing to change",
            remedy="give --uefi, --bios, --secure-boot, --no-secure-boot, --chipset or --renew-keys; "
            "`novacron vm show` has the current settings",
        )
    path = f"vms/{quote_segment(args.name)}/firmware"

    def summarize(task: Task) -> str:
        result = task["result"]
        if not result["trash"]:
            line = f"nothing to change: {describe_firmware(task)}"
        elif args.renew_keys:
            line = f"renewed the keys: {describe_firmware(task)}"
        else:
            line = describe_firmware(task)
        return with_notes(line, task)

    with TaskRunner(args) as runner:
        return runner.run([lambda client: client.post(path, body)], summarize)


def describe_firmware(task: Task) -> str:
    result = task["result"]
    firmware = result["firmware"].upper() + (" with Secure Boot" if result["secure_boot"] else "")
    return cell(f"{result['name']} has {firmware} on {result['chipset']}")
