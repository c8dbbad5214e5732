"""Names as they are typed and shown in the project that a command works in.

Tables show short names. Sentences and remedies keep full ones, which work without ``--project``.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from novacron.cli.client_errors import NodeDeniedError, ResourceMissingError
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    SEPARATOR,
    full_name,
    relative_name,
)

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cli.client import NodeClient

Shorten = Callable[[str], str]


def current_project(client: NodeClient, listed: Iterable[str]) -> str:
    """Return the project in which the node looks up this client's short names.

    Only if some of the *listed* full names are in a project is it worth asking the node.
    """
    if client.project or not any(SEPARATOR in name for name in listed):
        return client.project or DEFAULT_PROJECT
    with suppress(NodeDeniedError, ResourceMissingError):
        caller: responses.CallerView = client.get("whoami")
        if only := re.fullmatch(r"project:([a-z0-9-]+)", " ".join(caller["resources"])):
            return only[1]
    return DEFAULT_PROJECT


def project_option(args: argparse.Namespace) -> str:
    """Return the command's ``--project``, for a remedy that repeats a name as it was typed."""
    return f" --project {args.project}" if args.project else ""


def beside(typed: str, name: str) -> str:
    """Return *name* with the ``PROJECT_`` that the name *typed* begins with, unless it has one."""
    project, separator, _ = typed.partition(SEPARATOR)
    return f"{project}{separator}{name}" if separator and SEPARATOR not in name else name


def typed_name(client: NodeClient, name: str, listed: Collection[str]) -> str:
    """Return the full name, in lower case, to look for among the *listed* ones."""
    return full_name(current_project(client, listed), name.strip().lower())


def shortener(client: NodeClient, listed: Iterable[str]) -> Shorten:
    """Return the function that turns a full name, such as those *listed*, into what one types."""
    project = current_project(client, listed)
    return lambda name: relative_name(project, name)
