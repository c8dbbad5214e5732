"""``novacron completion`` and tab completion: candidates come from the parsers and from the node."""

from __future__ import annotations

import argparse
import os
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from novacron.cli.command import CONNECTED_NODE, NO_NODE, Command
from novacron.cli.context_file import LOCAL, ContextError, Contexts
from novacron.cli.current_project import shortener
from novacron.cli.manual import Parser, command_list
from novacron.cli.options import argument, together
from novacron.cli.parser import build_parser
from novacron.errors import NovaCronError

if TYPE_CHECKING:
    from argcomplete.completers import BaseCompleter

    from novacron.cli.client import NodeClient

SHELLS = ("bash", "zsh", "fish")

_TIMEOUT_SECONDS = 0.7  # Short, because the user is waiting at the prompt.
_SOURCE_TIMEOUT_SECONDS = 5.0  # The node must log in to the source first.

_FILES = frozenset(("FILE", "DIR", "PATH"))  # Metavars of the arguments that take a local file.

_VMS, _IMAGES, _NODES = ("vms", "name"), ("images", "name"), ("nodes", "name")
_NAME_SOURCES = {
    "novacron vm NAME": _VMS,
    "novacron events NAME": _VMS,
    "novacron events NODE": _NODES,
    "novacron vm OLD": _VMS,
    "novacron vm [USER@]NAME": _VMS,
    "novacron vm VM": _VMS,
    "novacron vm IMAGE": _IMAGES,
    "novacron image IMAGE": _IMAGES,
    "novacron image VM": _VMS,
    "novacron vm NETWORK": ("networks", "name"),
    "novacron vm PEER": _VMS,
    "novacron network NETWORK": ("networks", "name"),
    "novacron network NODE": _NODES,
    "novacron vm POOL": ("pools", "name"),
    "novacron pool POOL": ("pools", "name"),
    "novacron image POOL": ("pools", "name"),
    "novacron project NAME": ("projects", "name"),
    "novacron site SITE": ("sites", "name"),
    "novacron source SOURCE": ("sources", "name"),
    "novacron transfers ID": ("transfers", "id"),
    "novacron task TASK": ("tasks", "id"),
    "novacron send NODE:PATH": _NODES,
    "novacron receive NODE:PATH": _NODES,
    **{f"novacron {group} NODE": _NODES for group in ("node", "vm", "image", "pool", "task", "ml")},
}
"""Maps a command and metavar to the API path and field that list its values."""

_CREATE_COMMANDS = frozenset(
    ("novacron vm create", "novacron vm import", "novacron project create")
)
"""Commands whose NAME must be new, and so is not completed."""


def print_completion_script(args: argparse.Namespace) -> int:
    from argcomplete.shell_integration import shellcode

    # Omit the default options, which fall back to file names when nothing matches.
    print(shellcode(["novacron"], shell=args.shell, complete_arguments=["-o", "nospace"]))
    return 0


def complete() -> None:
    """Answer the completion request in the shell's environment variables, then exit."""
    import argcomplete
    from argcomplete.lexers import split_line

    line = os.environ.get("COMP_LINE", "")
    point = os.environ.get("COMP_POINT", "")
    typed = split_line(line, int(point) if point.isdecimal() else None)[3][1:]
    argcomplete.autocomplete(
        parser_for(typed),
        always_complete_options=False,
        default_completer=cast("BaseCompleter", partial(_complete_argument, typed)),
    )


def parser_for(typed: list[str]) -> argparse.ArgumentParser:
    """Return the argument parser for the partly typed command line *typed*."""
    if typed[:1] == ["boot"]:
        from novacron.node.arguments import parser

        os.environ["_ARGCOMPLETE"] = "2"  # The words before its options.
        return parser()
    if typed[:1] == ["help"]:
        os.environ["_ARGCOMPLETE"] = "2"
        found = build_parser(typed[1:])
        command_list(found).choices.update(all=Parser(), options=Parser())  # The help topics.
        return found
    return build_parser(typed)


def _complete_argument(
    typed: list[str],
    *,
    prefix: str,
    action: argparse.Action,
    parser: argparse.ArgumentParser,
    **others: object,
) -> list[str]:
    """Return the completions of an argument that has no fixed choices."""
    found: list[str] = []
    for kind in str(action.metavar).split("|"):
        if kind in _FILES:
            from argcomplete.completers import FilesCompleter

            found += FilesCompleter()(prefix)
        elif kind == "CONTEXT":
            with suppress(ContextError):
                found += [LOCAL, *Contexts().known]
        elif kind == "SOURCE:VM":
            found += _complete_source_vm(typed, prefix)
        elif kind == "KEY":
            from novacron.config.keys import all_keys

            found += [key.name for key in all_keys().values()]
        elif parser.prog not in _CREATE_COMMANDS or kind != "NAME":
            source = _NAME_SOURCES.get(" ".join([*parser.prog.split()[:2], kind]))
            if source is not None:
                names = fetch_names(typed, *source)
                found += [f"{name}:" for name in names] if kind == "NODE:PATH" else names
    return found


def _complete_source_vm(typed: list[str], prefix: str) -> list[str]:
    """Return the names of the sources and, after a colon, of that source's VMs."""
    sources = fetch_names(typed, "sources", "name")
    source, colon, _ = prefix.partition(":")
    if not colon or source not in sources:
        return [f"{name}:" for name in sources]
    names = fetch_names(typed, f"sources/{source}/vms", "name")
    return [f"{source}:{name}" for name in names if name.isprintable()]


def fetch_names(typed: list[str], path: str, member: str) -> list[str]:
    """Fetch completion candidates from the node; return none on error."""
    from novacron.cli.client import ResourceMissingError, client_for

    options = argparse.ArgumentParser(add_help=False, exit_on_error=False)
    together(*CONNECTED_NODE.after)(options)
    try:
        client = client_for(options.parse_known_args(typed)[0])
        response: Any
        if path == "vms":
            # Include other nodes' VMs from the cache, so as not to wait for an unreachable node.
            with suppress(ResourceMissingError):
                response = client.get("cluster/vms?fresh=false", timeout_seconds=_TIMEOUT_SECONDS)
                return _as_typed(
                    client, [one[member] for one in response["vms"] + response["elsewhere"]]
                )
        if path == "images" and not client.node:
            with suppress(NovaCronError):
                response = client.get("cluster/images", timeout_seconds=_TIMEOUT_SECONDS)
                return _as_typed(client, [one["reference"] for one in response["images"]])
        timeout = _SOURCE_TIMEOUT_SECONDS if path.startswith("sources/") else _TIMEOUT_SECONDS
        response = client.get(path, timeout_seconds=timeout)
        names = [str(one[member]) for one in response[path.rpartition("/")[2]]]
        return _as_typed(client, names) if path in ("vms", "images", "networks") else names
    except (NovaCronError, argparse.ArgumentError, OSError, ValueError, KeyError, TypeError):
        return []


def _as_typed(client: NodeClient, names: list[str]) -> list[str]:
    return [*map(shortener(client, names), names)]


COMMANDS = [
    Command(
        "completion - Print a shell completion script",
        "Print a shell script that completes novacron's commands and options and, while the node is\nrunning, the names of VMs, images, networks, pools, sources, transfers and tasks.",
        {
            'eval "$(novacron completion bash)"': "in ~/.bashrc",
            'eval "$(novacron completion zsh)"': "in ~/.zshrc, below compinit",
            "novacron completion fish | source": "in ~/.config/fish/config.fish",
            "novacron completion bash > /etc/bash_completion.d/novacron": "for all users of a host",
        },
        print_completion_script,
        argument("shell", "shell to generate the script for", metavar=None, choices=SHELLS),
        reach=NO_NODE,
    )
]
