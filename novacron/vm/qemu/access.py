"""Lets the user that QEMU runs as use the files of its machine, and no others.

That user is another than the node's wherever there is a choice. What QEMU writes to is opened to its
group; the node's own data directory is opened to be passed through, never to be listed.
"""

from __future__ import annotations

import os
import pwd
import stat
from pathlib import Path

from novacron.config.vm import VmSettings
from novacron.record import Record
from novacron.vm.errors import VmInvalidError, VmUnavailableError

OWN_USER = "novacron-vm"
"""Made by whoever installs NovaCron, if anybody does."""


class Group(Record):
    """The group of the user that QEMU runs as."""

    id: int
    data: Path
    """The node's data directory. Above it nothing is changed."""

    def admit(self, path: str, *, write: bool) -> None:
        """Let it reach *path*, and with *write* change everything there. Blocks.

        Raises VmUnavailableError: a directory above keeps it out, and is not the node's.
        """
        for above in reversed(Path(path).parents):
            self._let_pass(above)
        if not write:
            return
        # What the node puts there later, as a snapshot's layer, is the group's from the beginning. The
        # node's own group gets it anyhow, and systemd may forbid the bit.
        inherited = 0 if self.id == os.getegid() else stat.S_ISGID
        for directory, _, files in os.walk(path):
            self._let_write(directory, 0o070 | inherited)
            for file in files:
                self._let_write(os.path.join(directory, file), 0o060)
        if not os.path.isdir(path):
            self._let_write(path, 0o060)

    def may_pass(self, directory: Path) -> bool:
        status = directory.stat()
        return bool(status.st_mode & (0o010 if status.st_gid == self.id else 0o001))

    def _let_pass(self, directory: Path) -> None:
        if self.may_pass(directory):
            return
        if not directory.is_relative_to(self.data):
            raise VmUnavailableError(
                "QEMU cannot reach the files of its machine",
                why=f"the user it runs as may not enter {directory}",
                remedy=f"let it pass: chmod o+x {directory}",
            )
        status = directory.stat()
        mode = stat.S_IMODE(status.st_mode)
        if mode & 0o070 == 0:
            if status.st_gid != self.id:
                os.chown(directory, -1, self.id)
            directory.chmod(mode | 0o010)
        else:  # Another group has rights here, which it keeps.
            directory.chmod(mode | 0o001)

    def _let_write(self, path: str, rights: int) -> None:
        status = os.lstat(path)
        # Devices and links belong to somebody else; what QEMU made is its own already.
        if status.st_uid != os.geteuid() or not (
            stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
        ):
            return
        if status.st_gid != self.id:
            os.chown(path, -1, self.id)
        if status.st_mode & rights != rights:
            os.chmod(path, stat.S_IMODE(status.st_mode) | rights)


def user_for(settings: VmSettings, data: Path) -> str | None:
    """Whom a launcher of the node's own runs QEMU as; None: as the node itself. Blocks.

    Raises VmInvalidError: there is no such user.
    """
    if os.geteuid() != 0:
        return None
    for name in (settings.user,) if settings.user else (OWN_USER, "nobody"):
        try:
            group = Group(pwd.getpwnam(name).pw_gid, data)
        except KeyError:
            continue
        # A data directory in a home directory stays closed; QEMU is confined there all the same.
        if settings.user or all(group.may_pass(above) for above in data.parents):
            return name
        return None
    if settings.user:
        raise VmInvalidError(
            f"there is no user {settings.user} for QEMU to run as",
            remedy=f"make it: useradd --system --shell /usr/sbin/nologin {settings.user}",
            key="vm.user",
        )
    return None
