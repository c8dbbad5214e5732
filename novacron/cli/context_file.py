"""The contexts of this user: names for clusters, and which of them a command means."""

from __future__ import annotations

import argparse
import json
import os
import sys
from contextlib import suppress
from pathlib import Path

from novacron import rights
from novacron.config.options import FILE_VARIABLE, overrides_from, user_directory
from novacron.durable import make_directory, write_durably
from novacron.errors import ApiError, InvalidError
from novacron.record import Record
from novacron.text import decode

LOCAL = "local"
"""The node of this host."""
VARIABLE = "NOVACRON_CONTEXT"
_LOCAL_VARIABLES = (FILE_VARIABLE, "NOVACRON_DATA_DIR", "NOVACRON_SYSTEM__DATA_DIR")


class ContextError(ApiError, InvalidError):
    """A context cannot be used or kept."""

    code = "cli.context"


class Context(Record):
    """How to reach a cluster. Files are named, not copied: a token is rotated in one place."""

    address: str
    token_file: str
    ca_file: str = ""
    """Empty: the authorities of the system."""
    proxy: str = ""
    """A proxy's URL, which may hold a password; ``env`` for that of the variables; empty for none."""


class Contexts:
    """The file of contexts. Raises ContextError where it cannot be read."""

    def __init__(self) -> None:
        self.path = Path(user_directory(), "novacron", "contexts.json")
        self.current = LOCAL
        self.known: dict[str, Context] = {}
        with rights.as_caller():
            self._read()

    def _read(self) -> None:
        # Also false in the home of another user, which sudo may leave in HOME.
        if not os.path.exists(self.path):
            return
        try:
            found = json.loads(decode(self.path.read_bytes()).strip() or "{}")
            self.current = str(found.get("current") or LOCAL)
            for name, one in found.get("contexts", {}).items():
                self.known[name] = Context(
                    str(one["address"]),
                    str(one["token_file"]),
                    str(one.get("ca_file") or ""),
                    str(one.get("proxy") or ""),
                )
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as exc:
            raise ContextError(
                f"cannot read the contexts in {self.path}",
                why=str(exc)
                if isinstance(exc, OSError | ValueError)
                else "each needs a name, an address and a token_file",
                remedy="correct or remove the file; --context local works without it",
            ) from exc

    def find(self, name: str) -> Context:
        if name not in self.known:
            raise ContextError(
                f"there is no context {name}",
                why=f"known are {', '.join([LOCAL, *self.known])}",
                remedy="make it with `novacron context add`",
            )
        return self.known[name]

    def save(self) -> None:
        known = {name: one._asdict() for name, one in sorted(self.known.items())}
        text = json.dumps({"current": self.current, "contexts": known}, indent=2)
        try:
            make_directory(self.path.parent)
            write_durably(self.path.resolve(), f"{text}\n".encode())
        except OSError as exc:
            raise ContextError(
                f"cannot save the contexts in {self.path}",
                why=exc.strerror or str(exc),
                remedy="set XDG_CONFIG_HOME to a directory that you may write to",
            ) from exc


def chosen(args: argparse.Namespace) -> str:
    """The context that a command means: options go before variables, variables before the file."""
    if named := getattr(args, "context", None):
        return str(named)
    directory = any(one.key == "system.data_dir" for one in overrides_from(args))
    if directory or args.config or getattr(args, "address", None):
        return LOCAL
    return unless_named()


def unless_named() -> str:
    """The context of a command whose options name no node."""
    if named := os.environ.get(VARIABLE):
        return named
    return LOCAL if any(map(os.environ.get, _LOCAL_VARIABLES)) else Contexts().current


def check_local(args: argparse.Namespace) -> None:
    """Keep a command that works on this host's files from being taken for one about a context.

    Raises ContextError: it was given one.
    """
    if (getattr(args, "context", None) or LOCAL) != LOCAL:
        raise ContextError(
            f"cannot do this in the context {args.context}",
            why="the command works on the files of this host",
            remedy="run it on that node"
            + (", or add --cluster" if hasattr(args, "cluster") else ""),
        )
    with suppress(ContextError):
        if (name := chosen(args)) != LOCAL:
            print(f"novacron: this concerns this host, not the context {name}", file=sys.stderr)
