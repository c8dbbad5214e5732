"""Asks for passwords and codes: on the terminal, or else one a line from standard input.

No option takes one, since other users can read a process's arguments.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from novacron.cli.client import split_address
from novacron.cli.stored import ArgumentError
from novacron.parsing.address import is_loopback

if TYPE_CHECKING:
    from novacron.cli.client import NodeClient

MIN_PASSWORD_CHARS: Final = 12
_MAX_LINE_CHARS: Final = 4096


def require_confidential(client: NodeClient) -> None:
    """Raise ArgumentError unless a secret would reach the node by TLS or stay on this host."""
    if not client.tls and (client.has_proxy() or not is_loopback(split_address(client.address)[0])):
        raise ArgumentError(
            f"refusing to send a secret to {client.url}",
            why="the connection would not be encrypted",
            remedy="use an address that begins with https://",
        )


def ask(subject: str, *, hidden: bool = False, optional: bool = False) -> str:
    """Return the answer to the prompt *subject*. Spaces around a *hidden* one are part of it."""
    prompt = f"{subject[0].upper()}{subject[1:]}: "
    sys.stdout.flush()
    try:
        if hidden and sys.stdin.isatty():
            from getpass import getpass

            line = getpass(prompt)
        else:
            if sys.stdin.isatty():
                print(prompt, end="", file=sys.stderr, flush=True)
            line = sys.stdin.readline(_MAX_LINE_CHARS)
        line.encode()
    except EOFError:
        line = ""
    except UnicodeError:
        raise ArgumentError(
            f"cannot read the {subject}", why="it is not UTF-8", remedy="send it as UTF-8 text"
        ) from None
    answer = line.removeprefix("\ufeff").rstrip("\r\n")
    if not answer.strip() and not optional:
        raise ArgumentError(
            f"the {subject} is missing",
            remedy="type it at the prompt, or pass it as a line on standard input",
        )
    return answer if hidden else answer.strip()


def ask_new_password(user: str) -> str:
    password = ask(f"new password for {user}", hidden=True)
    if len(password) < MIN_PASSWORD_CHARS:
        raise ArgumentError(
            "the password is too short",
            why=f"it needs at least {MIN_PASSWORD_CHARS} characters",
            remedy="use several unrelated words, or a password manager",
        )
    if sys.stdin.isatty() and ask("same password again", hidden=True) != password:
        raise ArgumentError("the two passwords differ", remedy="run the command again")
    return password
