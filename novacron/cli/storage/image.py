"""``novacron image``: manage disk images, ISOs and kernels."""

from __future__ import annotations

import argparse
import os
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.output.failure import print_error
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.storage.upload import looks_like_file, upload_image
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import EXIT_FAILED, Task, TaskRunner
from novacron.cli.vm.arguments import parse_name, read_file
from novacron.cli.vm.show import display_fields
from novacron.errors import ApiError
from novacron.parsing import urls


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron image`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "image",
        "Manage disk images and ISOs",
        "Import and manage disk images, ISOs and kernels. The default action is `list`.",
        [
            (
                "novacron image import debian-12.qcow2",
                "then: novacron vm create web --image debian-12",
            ),
            ("novacron image", ""),
        ],
    )
    importing = add_node_action(
        actions,
        "import",
        import_image,
        "Import an image from a file or URL",
        "Import a disk image (qcow2, raw, VMDK, VHD, VHDX, VDI) or an ISO from a local file, or from a URL\nthat the node downloads. It may be packed with xz, gzip, bzip2, zstd, lz4, zip or tar.",
        [
            ("novacron image import debian-12.qcow2", "import a file as debian-12"),
            (
                "novacron image import https://images.example.org/debian-12.qcow2 --checksum 9f2b…",
                "download and verify the checksum",
            ),
        ],
    )
    importing.add_argument(
        "source",
        metavar="FILE|URL",
        help="image to import: local file, http(s) URL, or a name in the catalog",
    )
    importing.add_argument(
        "--name", type=parse_name, metavar="NAME", help="image name (default: from FILE)"
    )
    importing.add_argument(
        "--checksum",
        "--sha256",
        dest="sha256",
        metavar="HASH|FILE|URL",
        help="expected SHA-256 or SHA-512 before unpacking, or a file or URL that lists it",
    )
    importing.add_argument("--pool", metavar="POOL", help="storage pool (see `novacron pool`)")
    importing.add_argument(
        "--kind",
        choices=("disk", "iso", "boot"),
        help="image type, if it cannot be detected (boot: a kernel or initrd)",
    )
    add_task_options(importing)

    add_node_action(
        actions,
        "list",
        list_images,
        "List images",
        "List the images on all nodes and the VMs that use them; with --node, on one node.",
        [("novacron image list --json | jq -r '.images[].name'", "for scripts")],
    )
    add_node_action(
        actions,
        "catalog",
        list_catalog,
        "List the images available from publishers",
        "List the names that `vm create --image` and `image import` download from their publishers.\nThe key vm.image_catalog adds your own.",
        [("novacron image catalog", "then: novacron vm create web --image debian/13")],
    )
    show = add_node_action(
        actions,
        "show",
        show_image,
        "Show the details of an image",
        "Show an image with its copies and users across the cluster.",
        [("novacron image show debian-12", "includes its source and checksum")],
    )
    show.add_argument("name", metavar="IMAGE", help="image name or id; NAME@NODE if ambiguous")

    delete = add_node_action(
        actions,
        "delete",
        delete_images,
        "Delete images",
        "Delete images on all nodes; with --node, only that node's copy. An image in use is not deleted.",
        [("novacron image delete debian-11", "free its space")],
    )
    delete.add_argument("names", nargs="+", metavar="IMAGE", help="image names or ids")
    add_quiet_option(delete)
    add_shared_options(actions)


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


def _format_imported_image(runner: TaskRunner, task: Task) -> str:
    image = runner.follower.get(f"images/{quote_segment(task['subject'])}", "")
    shown = cell(image["name"])
    use = {"disk": f"--image {shown}", "iso": f"--iso {shown}", "boot": f"--kernel {shown}"}
    return f"imported {shown} ({format_size(image['size_bytes'])}); use it with `novacron vm create NAME {use[image['kind']]}`"


_COLUMNS = ("name", "kind", "size", "file", "pool", "nodes", "used by")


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
    response = _call_cluster_wide(client, client.get, "images")
    if args.json:
        print(as_json(response))
    elif images := response["images"]:
        rows = [_image_table_row(image) for image in images]
        columns = [one for one in _COLUMNS if "nodes" in images[0] or one != "nodes"]
        print(
            table(
                columns, [[row[one] for one in columns] for row in rows], optional=("file", "pool")
            )
        )
    else:
        print("no images; add one with `novacron image import FILE`")
    return 0


def list_catalog(args: argparse.Namespace) -> int:
    response = client_for(args).get("image-catalog")
    columns = ("name", "image", "url")
    rows = [[entry[column] for column in columns] for entry in response["catalog"]]
    print(as_json(response) if args.json else table(columns, rows))
    return 0


def _image_table_row(image: Mapping[str, Any]) -> dict[str, Any]:
    pools = sorted({copy["pool"] for copy in image.get("copies", [image])})
    cells = (
        image.get("reference", image["name"]),
        image["kind"],
        format_size(image["size_bytes"]),
        format_size(image["file_bytes"]),
        ", ".join(filter(None, pools)),
        _abbreviate_list(image.get("nodes", ())),
        _abbreviate_list(image.get("uses", image["used_by"])),
    )
    return dict(zip(_COLUMNS, cells, strict=True))


def _abbreviate_list(names: Sequence[str]) -> str | None:
    more = f" and {len(names) - 3} more" if len(names) > 3 else ""
    return ", ".join(names[:3]) + more or None


def show_image(args: argparse.Namespace) -> int:
    client = client_for(args)
    image = _call_cluster_wide(
        client, lambda path: client.get(path, ""), f"images/{quote_segment(args.name)}"
    )
    print(as_json(image) if args.json else pairs(display_fields(image)))
    return 0


def delete_images(args: argparse.Namespace) -> int:
    client = client_for(args)
    deleted = []
    for image in args.names:
        try:
            deleted.append(
                _call_cluster_wide(client, client.delete, f"images/{quote_segment(image)}")[
                    "deleted"
                ]
            )
        except ApiError as error:
            print_error(error)
        else:
            if not args.quiet and not args.json:
                print(f"deleted image {cell(image)}")
    if args.json:
        print(as_json({"deleted": deleted}))
    return 0 if len(deleted) == len(args.names) else EXIT_FAILED
