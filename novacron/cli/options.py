"""Declares the arguments and options of a command, and those that many commands share."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TypeAlias

from novacron.cli.manual import yield_abbreviations
from novacron.cli.project_selection import parse_project

if TYPE_CHECKING:
    from typing import TypedDict, Unpack

    class Keywords(TypedDict, total=False):
        """What is passed on to argparse's ``add_argument``."""

        action: str | type[argparse.Action]
        choices: Iterable[object]
        const: object
        default: object
        dest: str
        metavar: str | None
        nargs: int | str
        required: bool
        type: Callable[[str], object]


Option: TypeAlias = "Callable[[argparse._ActionsContainer], object]"
"""Adds arguments or options to a command's parser, if that parser is needed."""


def argument(name: str, help: str, **keywords: Unpack[Keywords]) -> Option:
    """Declare a positional argument; *name* is its metavar and, in lower case, its default dest."""
    keywords.setdefault("metavar", name)
    keywords.setdefault("dest", name.lower())
    return lambda parser: parser.add_argument(help=help, **keywords)


def option(syntax: str, help: str, *, newer: bool = False, **keywords: Unpack[Keywords]) -> Option:
    """Declare an option by its *syntax*, such as ``-t --timeout TIME``.

    A *newer* option leaves released abbreviations, such as ``--m``, to the older options.
    """

    def add(parser: argparse._ActionsContainer) -> None:
        names = syntax.split()
        if not names[-1].startswith("-"):
            keywords["metavar"] = names.pop()
        action = parser.add_argument(*names, help=help, **keywords)
        if newer:
            yield_abbreviations(action)

    return add


def flag(syntax: str, help: str, *, newer: bool = False, **keywords: Unpack[Keywords]) -> Option:
    """Declare an :func:`option` that takes no value, and is true if it is given."""
    keywords["action"] = "store_true"
    return option(syntax, help, newer=newer, **keywords)


def together(*options: Option) -> Option:
    """Declare several options as one, for the commands that share them."""
    return lambda parser: [add(parser) for add in options]


def one_of(*options: Option, required: bool = False) -> Option:
    """Declare options that exclude each other."""
    return lambda parser: together(*options)(parser.add_mutually_exclusive_group(required=required))


def section(title: str, *options: Option) -> Option:
    """Declare options that the help lists under their own *title*."""
    return lambda parser: together(*options)(parser.add_argument_group(title))


def defaults(**values: object) -> Option:
    """Declare members of the parsed arguments that no option sets."""
    return lambda parser: parser.set_defaults(**values)


JSON = flag("--json", "print the result as JSON")
QUIET = flag("-q --quiet", "print only errors")
TASK = together(flag("--no-wait", "print the task id and exit without waiting"), QUIET)
DRY_RUN = flag("--dry-run", "show what it would end or destroy, and change nothing", newer=True)
YES = flag("--yes", "skip confirmation")
WATCH = flag("-w --watch", "refresh on every change; with --json, one object per line")
AT_NODE = option("--node NODE", "send the request to this node (name or id)", dest="at_node")
PROJECT = option(
    "--project PROJECT",
    "project in which names are looked up, and which lists show",
    type=parse_project,
    newer=True,
)
CONNECTION = section(
    "connection",
    option("--context CONTEXT", "cluster to connect to, as listed by `novacron context`"),
    PROJECT,
    option(
        "--address HOST:PORT",
        "REST API address (default port 7400) or URL, such as https://example.org/novacron (default: the local node)",
    ),
    option(
        "--token-file FILE", "API token file (default: secrets/admin.token in the data directory)"
    ),
    option("--ca-file FILE", "CA certificate (PEM) to verify the node with (default: pki/ca.pem)"),
)
