"""Selects VMs by name, or by tag and node as ``novacron vm list`` does."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from novacron.cli.calls import Fields, Start
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.current_project import shortener
from novacron.cli.options import argument, option, together
from novacron.cli.output.result import is_silent
from novacron.cli.output.tables import cell
from novacron.cli.vm.arguments import parse_tags
from novacron.errors import ApiError
from novacron.system.exits import FAILED

if TYPE_CHECKING:
    from novacron import responses

TAG_FILTER = option(
    "--tag TAG",
    "only VMs with this tag; if repeated, with any of them",
    dest="tags",
    action="extend",
    type=parse_tags,
    newer=True,
)
NAMES_OR_TAG = together(
    argument("NAME", "VM names", dest="names", nargs="*"),
    option(
        "--tag TAG",
        "instead of names: the VMs that `vm list` shows with this --tag and --node",
        dest="tags",
        action="extend",
        type=parse_tags,
        newer=True,
    ),
)


def with_tags(vms: list[responses.VmSummary], tags: list[str] | None) -> list[responses.VmSummary]:
    return [vm for vm in vms if not tags or set(tags).intersection(vm.get("tags", ()))]


def fetch_vms(
    client: NodeClient, tags: list[str] | None, here: object
) -> tuple[object, list[responses.VmSummary], list[responses.NodeAnswer]]:
    """Return the JSON document, its VMs and the other nodes; with *here*, of this node only."""
    if not here:
        # An older release lacks the route: the node was upgraded but not restarted yet.
        with suppress(ResourceMissingError):
            cluster: responses.ClusterVms = client.get("cluster/vms")
            vms = cluster["vms"] = with_tags(cluster["vms"], tags)
            cluster["elsewhere"] = with_tags(cluster["elsewhere"], tags)
            if cluster["elsewhere"]:
                vms = sorted(vms + cluster["elsewhere"], key=lambda vm: vm["name"].lower())
            return cluster, vms, cluster["nodes"]
    own: responses.VmList = client.get("vms")
    own["vms"] = with_tags(own["vms"], tags)
    return own, own["vms"], []


class StartOnSelection(Start):
    """Starts a task for each VM of ``NAMES_OR_TAG``.

    *needs_nothing* says which of the tagged VMs to leave as they are.
    """

    def __init__(
        self,
        route: str,
        show: str,
        body: Fields | None = None,
        *,
        needs_nothing: Callable[[responses.VmSummary], bool],
    ) -> None:
        super().__init__(route, show, body, notes=True)
        self._needs_nothing = needs_nothing

    def __call__(self, args: Namespace) -> int:
        if args.names and args.tags:
            args.parser.error("names and --tag exclude each other")
        if not (args.names or args.tags):
            args.parser.error("no VM is selected: name VMs, or a tag with --tag")
        if args.names:
            return super().__call__(args)
        client = client_for(args)
        _, vms, nodes = fetch_vms(client, args.tags, here=args.at_node)
        silent = [node["name"] for node in nodes if node["status"] != "up"]
        for name in silent:
            warning = f"{cell(name)} did not list its VMs, so some with the tag may be left out"
            print(f"novacron: warning: {warning}", file=sys.stderr)
        if not vms:
            place = f" on {args.at_node}" if args.at_node else ""
            raise ApiError(
                f"no VM{place} has the tag {' or '.join(args.tags)}",
                remedy="`novacron vm list` shows the tags",
            )
        if not is_silent(args):
            self._announce(client, vms)
        # By id: a name may be on two nodes, or pass to another VM meanwhile.
        args.names = [vm["id"] for vm in vms if not self._needs_nothing(vm)]
        return super().__call__(args) or (FAILED if silent else 0)

    def _announce(self, client: NodeClient, vms: list[responses.VmSummary]) -> None:
        short = shortener(client, [vm["name"] for vm in vms])
        groups: dict[str, list[str]] = {}
        for vm in vms:
            title = f"left {vm['state']}" if self._needs_nothing(vm) else "selected"
            groups.setdefault(title, []).append(short(vm["name"]))
        for title, names in groups.items():
            print(cell(f"{title}: {', '.join(names)}"), file=sys.stderr, flush=True)
