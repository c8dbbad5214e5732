"""Switches a command's privileges: the node's for the data directory, else the caller's.

Root never opens a path that the node's user controls: it would follow planted links, and leave
files that the node cannot read. So a command that starts as root switches its real and effective
ids. Only the saved uid stays 0, and child programs do not inherit it.

Ids change only inside :func:`acting_for`. They are process-wide, so no other thread may open files
meanwhile.
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from novacron.record import Record


class User(Record):
    """The ids that decide what a process may open."""

    uid: int
    gid: int
    groups: tuple[int, ...]


class CommandUsers(Record):
    """The users whose privileges one command may use."""

    caller: User
    node: User
    sudo_user: User | None = None  # who became the caller through sudo


_command_users: CommandUsers | None = None


def current_user() -> User:
    """Return the process's effective uid, gid and groups."""
    return User(os.geteuid(), os.getegid(), tuple(os.getgroups()))


def user_by_uid(uid: int, fallback_gid: int) -> User:
    """Return user *uid* with its login groups, or *fallback_gid* if it has no account."""
    try:
        account = pwd.getpwuid(uid)
    except KeyError:
        return User(uid, fallback_gid, ())
    return User(uid, account.pw_gid, tuple(os.getgrouplist(account.pw_name, account.pw_gid)))


def caller_uid() -> int:
    """Return the uid of the user who ran the command, whatever the current privileges."""
    return os.geteuid() if _command_users is None else _command_users.caller.uid


def caller_name() -> str:
    """Return the caller's name for the audit log, including the user who invoked sudo."""
    try:
        name = pwd.getpwuid(caller_uid()).pw_name
    except KeyError:
        name = str(caller_uid())
    person = os.environ.get("SUDO_USER")
    return f"{name} (sudo by {person})" if person else name


def can_switch_user() -> bool:
    """Return whether this process can switch between the caller's and the node's privileges."""
    return _command_users is not None


def is_impersonating_node() -> bool:
    """Return whether this process currently runs as the node's user for a different caller."""
    return (
        _command_users is not None
        and _command_users.caller.uid != _command_users.node.uid == os.geteuid()
    )


@contextmanager
def acting_for(users: CommandUsers) -> Iterator[None]:
    """Run the block as the caller, allowing switches to the node's user. Needs root."""
    global _command_users
    before, _command_users = _command_users, users
    try:
        with _running_as_user(users.caller):
            yield
    finally:
        _command_users = before


def as_node() -> AbstractContextManager[None]:
    """Return a context that runs with the privileges of the node's user."""
    return _running_as_user(_command_users.node if _command_users else None)


def as_caller() -> AbstractContextManager[None]:
    """Return a context that runs with the privileges of the user who ran the command."""
    return _running_as_user(_command_users.caller if _command_users else None)


def as_root() -> AbstractContextManager[None]:
    """Return a context that runs as root, if this process can switch users."""
    return _running_as_user(User(0, 0, ()) if _command_users else None)


def as_reader(path: str | os.PathLike[str]) -> AbstractContextManager[None]:
    """Switch to the user who should read the caller-supplied *path*.

    That is the caller, unless the node's user controls the path or alone can read it.
    """
    if _command_users is None:
        return _running_as_user(None)
    caller, node, sudo_user = _command_users.caller, _command_users.node, _command_users.sudo_user
    if belongs_to_node(path):
        return _running_as_user(node)
    # An NFS home directory is closed to root, but open to the user who invoked sudo.
    able = (user for user in (caller, sudo_user, node) if user and can_access(user, path, os.R_OK))
    return _running_as_user(next(able, caller))


def as_writer(path: str | os.PathLike[str]) -> AbstractContextManager[None]:
    """Switch to the user who should create the caller-supplied *path*.

    That is the node's user in its directories; elsewhere the sudo user if able, or the caller.
    """
    if _command_users is None:
        return _running_as_user(None)
    directory, sudo_user = Path(path).parent, _command_users.sudo_user
    if belongs_to_node(directory):
        return _running_as_user(_command_users.node)
    if sudo_user and can_access(sudo_user, directory, os.W_OK | os.X_OK):
        return _running_as_user(sudo_user)
    return _running_as_user(_command_users.caller)


def belongs_to_node(path: str | os.PathLike[str]) -> bool:
    """Return whether *path* passes through a directory or link that the node's user owns."""
    if _command_users is None or _command_users.node.uid == _command_users.caller.uid:
        return False
    with as_caller(), suppress(OSError):
        return _passes_through_owner(Path(path).absolute(), _command_users.node.uid, _MAX_SYMLINKS)
    return False


_MAX_SYMLINKS = 40  # as many as Linux follows in one path


def _passes_through_owner(path: Path, uid: int, links_left: int) -> bool:
    """Return whether *uid* owns any component of *path*, following symbolic links."""
    for step in (*reversed(path.parents), path):
        if os.lstat(step).st_uid == uid:
            return True
        if links_left and step.is_symlink():
            target = step.parent / os.readlink(step)
            return _passes_through_owner(target / path.relative_to(step), uid, links_left - 1)
    return False


def can_access(user: User, path: str | os.PathLike[str], mode: int) -> bool:
    """Return whether *user* may access *path*, like :func:`os.access`."""
    with _running_as_user(user):
        return os.access(path, mode)


@contextmanager
def _running_as_user(user: User | None) -> Iterator[None]:
    """Switch the process's uid and groups to *user* during the block."""
    if user is None or user.uid == os.geteuid():
        yield
        return
    before = current_user()
    try:
        _set_process_uid_and_gids(user)
        yield
    finally:
        _set_process_uid_and_gids(before)


def _set_process_uid_and_gids(user: User) -> None:
    os.setresuid(0, 0, 0)
    os.setgroups(user.groups)
    os.setresgid(user.gid, user.gid, user.gid)
    os.setresuid(user.uid, user.uid, 0)
