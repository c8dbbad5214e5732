"""``novacron vm rebuild``: give a VM a new root disk from an image."""

from __future__ import annotations

import argparse
from functools import partial
from typing import TYPE_CHECKING, Any

from novacron.cli import sizes
from novacron.cli.calls import quote_segment
from novacron.cli.client_errors import CannotPlanError
from novacron.cli.command import Command
from novacron.cli.dry_runs import ChangeWithheld, is_agreed, plan_or_unknown
from novacron.cli.options import DRY_RUN, TASK, YES, flag, option, section
from novacron.cli.output.tables import cell
from novacron.cli.storage.upload import resolve_image
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner, with_notes
from novacron.cli.vm.arguments import (
    VM,
    drop_unset,
    fetch_vm,
    parse_image_name,
    read_keys,
    read_user_data,
)
from novacron.cli.vm.password import PASSWORD_FILE, given_password

if TYPE_CHECKING:
    from novacron import responses

_NONE = "none"


def rebuild_vm(args: argparse.Namespace) -> int:
    path, body = f"vms/{quote_segment(args.name)}/rebuild", _request(args)
    with TaskRunner(args) as runner:
        body |= given_password(args, runner.client)
        missing = _add_boot_images(runner, args, body)
        runner.progress.close()
        if missing:
            body.pop("append", None)  # It may be meant for a kernel among them.
            plan = runner.client.plan("POST", path, body)
            plan["unknown"] += [
                f"{one} is not checked: a dry run uploads no file" for one in missing
            ]
            raise ChangeWithheld([plan])
        question = f"Rebuild {cell(args.name)}, and move its root disk to the trash?"
        if not is_agreed(
            args, question, partial(plan_or_unknown, runner.client, "POST", path, body)
        ):
            raise ArgumentError(
                f"{args.name} was not rebuilt",
                remedy="a rebuild replaces all that is on the root disk; confirm with --yes",
            )
        return runner.run([lambda client: client.post(path, body)], _format_rebuilt)


def _request(args: argparse.Namespace) -> dict[str, Any]:
    body = {"image": args.image, "disk_bytes": args.disk, "append": args.append}
    body |= {"force": args.force, "timeout": args.shutdown_timeout}
    if args.ssh_key:
        body["ssh_keys"] = [key for one in args.ssh_key if one != _NONE for key in read_keys(one)]
    if args.user_data:
        body["user_data"] = "" if args.user_data == _NONE else read_user_data(args.user_data)
    return drop_unset(body)


def _add_boot_images(
    runner: TaskRunner, args: argparse.Namespace, body: dict[str, Any]
) -> list[str]:
    """Put the kernel and the initrd into *body*. Return the files that a dry run has not uploaded."""
    missing = []
    for field in ("kernel", "initrd"):
        if (given := getattr(args, field)) == _NONE:
            body[field] = ""
        elif given:
            vm = fetch_vm(runner.client, args.name)
            pool = next((disk["pool"] for disk in vm["disks"] if disk["kind"] == "disk"), None)
            try:
                body[field] = resolve_image(runner, given, "boot", pool, vm["name"])
            except CannotPlanError:
                missing.append(given)
    return missing


def _format_rebuilt(task: responses.Task) -> str:
    return with_notes(f"rebuilt {cell(task['subject'])}", task)


COMMANDS = [
    Command(
        "rebuild - Give a VM a new root disk from an image",
        "Replace a VM's root disk with a new one from an image, on which cloud-init runs anew. The VM keeps\nits id, addresses, further disks, snapshots and settings. The old root disk goes to the trash.",
        {
            "novacron vm rebuild db --image debian-13 --force": "ask, and restart db on the new image",
            "novacron vm rebuild db --user-data db.yaml --dry-run": "show what would go",
        },
        rebuild_vm,
        VM,
        section(
            "boot source",
            option(
                "--image IMAGE",
                "disk image to clone, or a name from `novacron image catalog` (default: the VM's)",
                type=parse_image_name,
            ),
            option(
                "--disk SIZE",
                "root disk size (default: as now, or the image's size if that is larger)",
                type=sizes.parse_disk_size,
            ),
            option("--kernel FILE|IMAGE", "kernel to boot directly, or none (default: unchanged)"),
            option("--initrd FILE|IMAGE", "initial RAM disk, or none (default: unchanged)"),
            option("--append TEXT", "kernel command line (default: unchanged)"),
        ),
        section(
            "cloud-init",
            option(
                "--ssh-key FILE|KEY",
                "SSH public key to authorize instead of the present ones (repeatable), or none",
                action="append",
            ),
            option("--user-data FILE", "user data for cloud-init, or none (default: unchanged)"),
            PASSWORD_FILE,
        ),
        flag("--force", "shut a running VM down, and start it again"),
        option(
            "--shutdown-timeout SECONDS",
            "how long the guest may take to shut down before it is powered off (default: 60)",
            type=float,
        ),
        YES,
        TASK,
        DRY_RUN,
    )
]
