"""The password of a new Windows guest. No option takes it: other users can read arguments."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from novacron.cli.options import option
from novacron.cli.output.result import print_warning
from novacron.cli.people.prompts import ask, require_confidential
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import read_file
from novacron.vm.cloud_init.text_files import read_text
from novacron.vm.errors import VmInvalidError

if TYPE_CHECKING:
    from novacron.cli.client import NodeClient

_MAX_INPUT_BYTES: Final = 65536
PASSWORD_FILE = option(
    "--password-file FILE",
    "password for Cloudbase-Init's user in a Windows image; - for a prompt or standard input",
    newer=True,
)


def given_password(args: argparse.Namespace, client: NodeClient) -> dict[str, str]:
    """Return the request's ``password``, if the option gives one. Raises ArgumentError."""
    if args.password_file is None:
        return {}
    require_confidential(client)
    if args.password_file != "-":
        password = read_password_file(Path(args.password_file).expanduser())
    elif sys.stdin.isatty():
        password = ask("password", hidden=True)
        if ask("password again", hidden=True) != password:
            raise ArgumentError("the two passwords differ", remedy="type the same one twice")
    else:
        password = _only_line(sys.stdin.buffer.read(_MAX_INPUT_BYTES), "standard input")
    if not is_complex(password):
        note = "Windows Server keeps a random password instead of one that lacks three of: capital letters, small letters, digits, symbols"
        print_warning(args, [note])
    return {"password": password}


def read_password_file(path: Path) -> str:
    """Return the only line of a file. Raises ArgumentError."""
    try:
        content = read_file(path, "the password file")
    except ArgumentError as exc:
        # Somebody may have typed the password itself, which must not reach a log.
        raise ArgumentError(
            "cannot read the password file",
            why=exc.why,
            remedy="give the path of a file that holds the password, not the password itself",
        ) from None
    return _only_line(content, str(path))


def _only_line(content: bytes, source: str) -> str:
    from novacron.vm.cloud_init.config_drive import check_password

    try:
        lines = [one for one in read_text(content, "read the password").split("\n") if one.strip()]
        if len(lines) != 1:
            raise VmInvalidError(
                "cannot read the password",
                why="there are several lines" if lines else "there is none",
                remedy="give only the password, on one line",
            )
        if lines[0] != lines[0].strip():  # as from `echo secret > file` in cmd.exe
            raise VmInvalidError(
                "cannot use the password",
                why="it begins or ends with a space, which may not be meant",
                remedy="remove the space, or type the password at the prompt of --password-file -",
            )
        check_password(lines[0])
    except VmInvalidError as exc:
        raise ArgumentError(f"{exc.what} in {source}", why=exc.why, remedy=exc.remedy) from None
    return lines[0]


def is_complex(password: str) -> bool:
    """Return whether *password* has three of the classes of characters that Windows counts."""
    tests = (str.isupper, str.islower, str.isdigit, str.isalpha)
    classes = {next((test for test in tests if test(one)), None) for one in password}
    return len(classes) >= 3
