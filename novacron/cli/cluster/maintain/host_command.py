"""The operator's command: puts a host's name into it, and runs it on this machine."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
import sys

from novacron.cli.cluster.maintain.errors import HostNameError

_PLACEHOLDER = re.compile(r"(?<!\$)\{host\}")  # ${host} is a variable of the shell.
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
"""Means the same inside any quotes, and to the second shell that ssh starts."""
_ENDS_OUTSIDE_QUOTES = re.compile(r"""(?:[^'"\\`$#<]|'[^']*'|"[^"\\`$]*")*""")
"""Errs towards no: it refuses all other syntax that changes what a quote means."""

_SIGNALS_OF_A_SHUTDOWN = (signal.SIGHUP, signal.SIGTERM)
CONNECTION_DROPPED = frozenset(
    {255, *(status for one in _SIGNALS_OF_A_SHUTDOWN for status in (-one, 128 + one))}
)
"""The exit statuses of ssh, and of a command on the host, when the host goes down."""


def names_host(template: str) -> bool:
    return _PLACEHOLDER.search(template) is not None


def command_for(template: str, name: str) -> str:
    """Replace ``{host}`` with *name*, as one word that the shell does not interpret.

    A node chooses its own name, so it must not become code or an option on the operator's machine.
    Raises HostNameError where quoting cannot prevent that.
    """

    def quoted(placeholder: re.Match[str]) -> str:
        if _PLAIN_NAME.fullmatch(name):
            return name
        if name.startswith("-"):
            why = "the name begins with a dash, so a program would take it for an option"
        elif not name or not name.isprintable():
            why = "the name is empty or has control characters"
        elif not _ENDS_OUTSIDE_QUOTES.fullmatch(template, 0, placeholder.start()):
            why = "the name needs quoting, which is not safe inside the command's own quotes or expansions"
        else:
            return shlex.quote(name)
        raise HostNameError(
            f"cannot put the name {name!r} into the command",
            why=why,
            remedy="set system.name on that node to letters, digits, dots and hyphens",
        )

    return _PLACEHOLDER.sub(quoted, template)


def run_command(command: str, *, keep_stdout_clean: bool) -> int:
    """Run *command* with the terminal, so that ssh and sudo can ask; return its exit status."""
    sys.stdout.flush()
    stdout = 2 if keep_stdout_clean else None
    return subprocess.call(["/bin/sh", "-c", "--", command], stdout=stdout)


def describe_exit(status: int) -> str:
    if status < 0:
        return f"the command was ended by signal {-status}"
    return f"the command exited with status {status}"
