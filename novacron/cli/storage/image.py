"""``novacron image``: manage disk images, ISOs and kernels."""

from __future__ import annotations

import argparse
import os
import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeGuard

from novacron.cli.calls import Call, Columns, quote_segment
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.command import Command, Group
from novacron.cli.current_project import Shorten, shortener
from novacron.cli.dry_runs import try_each
from novacron.cli.options import QUIET, TASK, argument, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_note, print_result
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.storage.upload import looks_like_file, upload_image
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import EXIT_FAILED, TaskRunner, with_notes
from novacron.cli.vm.arguments import drop_unset, parse_full_name, read_file
from novacron.cli.vm.show import display_fields
from novacron.parsing import urls
from novacron.parsing.project_names import DEFAULT_PROJECT, relative_name
from novacron.parsing.text import format_count

if TYPE_CHECKING:
    from novacron import responses


def import_image(args: argparse.Namespace) -> int:
    from novacron.vm.storage.images.names import file_name_of, is_catalog_name, name_from_source
    from novacron.vm.storage.images.sums import SHA256_DIGITS, is_checksum_url, read_checksum

    options = {"name": args.name, "pool": args.pool, "kind": args.kind}
    fields = {option: value for option, value in options.items() if value}
    if is_checksum_url(args.sha256 or ""):
        fields["checksum"] = args.sha256.strip()  # The node downloads the list.
    elif args.sha256 is not None:
        sums = os.path.expanduser(args.sha256)
        text = read_file(Path(sums), "the checksum file") if os.path.isfile(sums) else args.sha256
        digest = read_checksum(text, file_name_of(args.source))
        # Earlier releases know only the first field.
        fields["sha256" if len(digest) == SHA256_DIGITS else "checksum"] = digest
    with TaskRunner(args) as runner:
        summarize = partial(_format_imported_image, runner)
        if scheme := re.match(r"https?://", args.source, re.IGNORECASE):
            # The API takes the scheme in lower case, and no bytes that are not UTF-8.
            rest = re.sub(
                "[\udc80-\udcff]", lambda byte: urls.escape(byte[0]), args.source[scheme.end() :]
            )
            body = {"url": scheme[0].lower() + rest, **fields}
            return runner.run([lambda client: client.post("images", body)], summarize)
        if is_catalog_name(args.source) and not looks_like_file(args.source):
            body = {"url": args.source, **fields}
            return runner.run([lambda client: client.post("images", body)], summarize)
        if "://" in args.source:
            raise ArgumentError(
                f"cannot import {args.source}",
                why="only http:// and https:// URLs are supported",
                remedy="download the file, then import it",
            )
        fields.setdefault("name", name_from_source(args.source))
        task = upload_image(runner, fields, args.source)
        return runner.run([lambda client: {"task": task}], summarize)


def _format_imported_image(runner: TaskRunner, task: responses.Task) -> str:
    name = relative_name(runner.client.project or DEFAULT_PROJECT, task["subject"])
    image: responses.Image = runner.follower.get(f"images/{quote_segment(name)}", "")
    shown = cell(image["name"])
    use = {"disk": f"--image {shown}", "iso": f"--iso {shown}", "boot": f"--kernel {shown}"}
    return f"imported {shown} ({format_size(image['size_bytes'])}); use it with `novacron vm create NAME {use[image['kind']]}`"


def create_image(args: argparse.Namespace) -> int:
    body = drop_unset(
        {field: getattr(args, field) for field in ("name", "snapshot", "disk", "pool")}
    )
    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(f"vms/{quote_segment(args.vm)}/image", body)],
            partial(_format_created_image, runner),
        )


def _format_created_image(runner: TaskRunner, task: responses.Task) -> str:
    shown = cell(relative_name(runner.client.project or DEFAULT_PROJECT, task["subject"]))
    line = f"created image {shown}; use it with `novacron vm create NAME --image {shown}`"
    return with_notes(line, task)


def _call_cluster_wide(client: NodeClient, call: Callable[[str], Any], path: str) -> Any:
    """Call the cluster-wide form of *path*, or the node's own with --node or an old release."""
    if not client.node:
        try:
            return call(f"cluster/{path}")
        except ResourceMissingError as error:
            if error.what.startswith("there is no image"):
                raise
    return call(path)


def list_images(args: argparse.Namespace) -> int:
    client = client_for(args)
    response: responses.ClusterImageList | responses.ImageList = _call_cluster_wide(
        client, client.get, "images"
    )
    return print_result(args, response, lambda: _format_images(client, response["images"]))


def _format_images(client: NodeClient, images: Sequence[responses.Image]) -> str:
    if not images:
        return "no images; add one with `novacron image import FILE`"
    short = shortener(client, [image["name"] for image in images])
    rows = [_image_table_row(image, short) for image in images]
    if any("defaults" in image for image in images):
        for row, image in zip(rows, images, strict=True):
            row["from"] = image["source"] or None
            row["hardware"] = (
                _summarize_defaults(image["defaults"]) if "defaults" in image else None
            )
    optional = [name for name in ("file", "pool", "from") if name in rows[0]]
    return table(list(rows[0]), [list(row.values()) for row in rows], optional=optional)


def _summarize_defaults(defaults: responses.ImageDefaults) -> str:
    parts = [
        format_count(defaults["cpus"], "vCPU"),
        format_size(defaults["memory_bytes"]),
        "Secure Boot" if defaults["secure_boot"] else defaults["firmware"].upper(),
        "TPM" * defaults["tpm"],
        "Windows" * (defaults["os"] == "windows"),
    ]
    return ", ".join(filter(None, parts))


def _image_table_row(image: responses.Image, short: Shorten) -> dict[str, object]:
    row: dict[str, object] = {
        "name": short(image["name"]),
        "kind": image["kind"],
        "size": format_size(image["size_bytes"]),
        "file": format_size(image["file_bytes"]),
        "pool": image["pool"],
    }
    if not _is_cluster_wide(image):
        return row | {"used by": _abbreviate_list([*map(short, image["used_by"])])}
    return row | {
        "name": _short_reference(image, short),
        "pool": ", ".join(filter(None, sorted({copy["pool"] for copy in image["copies"]}))),
        "nodes": _abbreviate_list(image["nodes"]),
        "used by": _abbreviate_list(
            [short(one) if one.split()[0] in image["used_by"] else one for one in image["uses"]]
        ),
    }


def _short_reference(image: responses.ClusterImage, short: Shorten) -> str:
    """The reference is NAME, NAME@NODE or an id."""
    name, at, node = image["reference"].partition("@")
    return f"{short(name)}{at}{node}" if name == image["name"] else image["reference"]


def _is_cluster_wide(image: responses.Image) -> TypeGuard[responses.ClusterImage]:
    return "copies" in image


def _abbreviate_list(names: Sequence[str]) -> str | None:
    more = f" and {len(names) - 3} more" if len(names) > 3 else ""
    return ", ".join(names[:3]) + more or None


def show_image(args: argparse.Namespace) -> int:
    client = client_for(args)
    image: responses.Image = _call_cluster_wide(
        client, lambda path: client.get(path, ""), f"images/{quote_segment(args.name)}"
    )
    return print_result(args, image, lambda: pairs(display_fields(image)))


def delete_images(args: argparse.Namespace) -> int:
    def delete(image: str) -> str:
        done: responses.Deleted = _call_cluster_wide(
            client, client.delete, f"images/{quote_segment(image)}"
        )
        print_note(args, f"deleted image {cell(image)}")
        return done["deleted"]

    client = client_for(args)
    deleted = try_each(args.names, delete)
    print_result(args, {"deleted": deleted}, ())
    return 0 if len(deleted) == len(args.names) else EXIT_FAILED


COMMANDS = [
    Group(
        "image - Manage disk images and ISOs",
        "Import and manage disk images, ISOs and kernels. The default action is `list`.",
        {
            "novacron image import debian-12.qcow2": "then: novacron vm create web --image debian-12",
            "novacron image": "",
        },
        Command(
            "import - Import an image from a file or URL",
            "Import a disk image (qcow2, raw, VMDK, VHD, VHDX, VDI) or an ISO from a local file, or from a URL\nthat the node downloads. It may be packed with xz, gzip, bzip2, zstd, lz4, zip or tar.",
            {
                "novacron image import debian-12.qcow2": "import a file as debian-12",
                "novacron image import https://images.example.org/debian-12.qcow2 --checksum 9f2b…": "download and verify the checksum",
            },
            import_image,
            argument(
                "FILE|URL",
                "image to import: local file, http(s) URL, or a name in the catalog",
                dest="source",
            ),
            option("--name NAME", "image name (default: from FILE)", type=parse_full_name),
            option(
                "--checksum --sha256 HASH|FILE|URL",
                "expected SHA-256 or SHA-512 before unpacking, or a file or URL that lists it",
                dest="sha256",
            ),
            option("--pool POOL", "storage pool (see `novacron pool`)"),
            option(
                "--kind",
                "image type, if it cannot be detected (boot: a kernel or initrd)",
                choices=("disk", "iso", "boot"),
            ),
            TASK,
        ),
        Command(
            "create - Create an image from a VM",
            "Create an image from the boot disk of a VM or of its snapshot. New VMs get that VM's hardware\nunless options say otherwise, and an identity of their own. The VM may keep running. Generalize\nthe guest first: Windows with Sysprep, Linux with `cloud-init clean --machine-id`.",
            {
                "novacron image create web-base --from-vm web": "then: novacron vm create web-2 --image web-base",
                "novacron image create server-2025 --from-vm gold --snapshot sysprep": "",
            },
            create_image,
            argument("NAME", "image name", type=parse_full_name),
            option("--from-vm VM", "the VM to copy", dest="vm", required=True),
            option("--snapshot SNAPSHOT", "copy this snapshot, not the current state"),
            option("--disk DISK", "disk to copy (default: the one that the VM boots from)"),
            option("--pool POOL", "storage pool (see `novacron pool`)"),
            TASK,
        ),
        Command(
            "list - List images",
            "List the images on all nodes and the VMs that use them; with --node, on one node.",
            {"novacron image list --json | jq -r '.images[].name'": "for scripts"},
            list_images,
            watch="image",
        ),
        Command(
            "catalog - List the images available from publishers",
            "List the names that `vm create --image` and `image import` download from their publishers.\nThe key vm.image_catalog adds your own.",
            {"novacron image catalog": "then: novacron vm create web --image debian/13"},
            Call("GET /image-catalog", Columns("catalog", "name image url")),
        ),
        Command(
            "show - Show the details of an image",
            "Show an image with its copies and users across the cluster.",
            {"novacron image show debian-12": "includes its source and checksum"},
            show_image,
            argument("IMAGE", "image name or id; NAME@NODE if ambiguous", dest="name"),
            watch="image",
        ),
        Command(
            "delete - Delete images",
            "Delete images on all nodes; with --node, only that node's copy. An image in use is not deleted.",
            {"novacron image delete debian-11": "free its space"},
            delete_images,
            argument("IMAGE", "image names or ids", dest="names", nargs="+"),
            QUIET,
        ),
        default="list",
        synonyms=True,
    )
]
