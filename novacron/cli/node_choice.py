"""Which commands may go to another node when the one that a context names has failed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    import argparse

Choice = Literal["any", "preferred", "only"]
"""any: every node gives the same result. preferred: the result depends on the node, so the context's
own is always tried first, and another is named each time. only: the command is about that node."""

_CLUSTER_WIDE = (
    "vm image network backup project site source apply inventory task trash cluster nodes rebalance "
    "login logout whoami logins user provider directory group audit"
)
CHOICES: dict[str, Choice] = {
    **dict.fromkeys(_CLUSTER_WIDE.split(), "any"),
    **dict.fromkeys(("pool add", "pool remove", "pool unlock"), "any"),  # The cluster's pools.
    **dict.fromkeys(("events", "version", "alerts list"), "preferred"),
    **dict.fromkeys(("pool list", "pool show", "replica list", "token"), "preferred"),
    **dict.fromkeys(("cluster shutdown", "cluster maintain", "cluster recover"), "only"),
    # These change the node that gets them: its etcd, its VMs, or its own tokens.
    **dict.fromkeys(("cluster scrub", "vm recover", "token create"), "only"),
}
"""By command, or by command and action, which wins. What is missing is about one node."""


def choice_for(args: argparse.Namespace) -> Choice:
    """Return which nodes may serve the parsed command *args*."""
    command = args.command
    names_node = getattr(args, "at_node", None) or (command == "node" and vars(args).get("node"))
    # Both are --cluster.
    if names_node or getattr(args, "all_nodes", False) or getattr(args, "cluster", False):
        return "any"
    if command == "events" and args.after:
        return "only"  # Each node numbers its own events.
    if getattr(args, "lvm", None):
        return "only"  # On another host, that name may be another device.
    if getattr(args, "here", False):
        return "only"
    return CHOICES.get(f"{command} {getattr(args, 'action', '')}") or CHOICES.get(command, "only")
