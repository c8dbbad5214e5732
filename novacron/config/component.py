"""The component that stands for the configuration: directories, files that changed, reloading."""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Any, ClassVar, TypeVar

import trio
from pydantic import BaseModel

from novacron.component import Component, Criticality, Health, HealthDepth, HealthState, Phase
from novacron.config.loaded import LoadedConfiguration, digest_of
from novacron.config.loading import load
from novacron.config.options import usual_file
from novacron.data_directory import DataDirectory
from novacron.durable import DANGLING_LINK_REMEDY, dangling_link, make_directory
from novacron.errors import (
    ConfigError,
    ConflictError,
    DeniedError,
    InvalidError,
    TransientError,
    UnavailableError,
)
from novacron.record import Record

log = logging.getLogger("novacron.config")

READ_TIMEOUT_SECONDS = 20.0
"""For reading files at a reload. The node handles no other signal meanwhile, not even SIGTERM."""

_Model = TypeVar("_Model", bound=BaseModel)


class Change(Record):
    """One key whose value differs between two configurations; values safe to show."""

    key: str
    old: Any
    new: Any
    reloadable: bool
    """False: it takes a restart, and a reload refuses it."""


class DataDirectoryDeniedError(ConfigError, DeniedError):
    """The data directory may not be made or used."""

    code = "config.data_directory_denied"


class DataDirectoryInvalidError(ConfigError, InvalidError):
    """The data directory cannot be one."""

    code = "config.data_directory_invalid"


class DataDirectoryFullError(ConfigError, TransientError):
    """There is no room to make the data directory."""

    code = "config.data_directory_full"


class DataDirectoryUnavailableError(ConfigError, UnavailableError):
    """The disk does not do what it should."""

    code = "config.data_directory_unavailable"


class RestoredConfigurationError(ConfigError, ConflictError):
    """The node runs on a stored copy, so there is nothing to read again."""

    code = "config.restored"


def changes(old: LoadedConfiguration, new: LoadedConfiguration) -> list[Change]:
    """Every key that differs, in the order of the schema."""
    if old.digest == new.digest:
        return []
    from novacron.config import keys
    from novacron.config.explain import safe

    found = []
    for key in keys.all_keys().values():
        value_in = attrgetter(key.name)
        before, after = value_in(old.settings), value_in(new.settings)
        if before != after:
            found.append(Change(key.name, safe(key, before), safe(key, after), key.reloadable))
    return found


def merged(
    old: LoadedConfiguration, new: LoadedConfiguration, keys: Iterable[str]
) -> LoadedConfiguration:
    """What runs after a reload from *old* to *new* that applied only *keys*: every other changed key
    keeps its value and its source."""
    kept = {change.key for change in changes(old, new)}.difference(keys)
    if not kept:
        return new

    def is_kept(path: Sequence[str]) -> bool:
        # The names in a map have an entry each.
        return ".".join(path) in kept or ".".join(path[:-1]) in kept

    settings = new.settings
    for key in kept:
        settings = _with_value(settings, key.split("."), old.value(key))
    entries = {path: entry for path, entry in new.entries.items() if not is_kept(path)}
    entries |= {path: entry for path, entry in old.entries.items() if is_kept(path)}
    return new._replace(settings=settings, digest=digest_of(settings), entries=entries)


def _with_value(model: _Model, path: Sequence[str], value: Any) -> _Model:
    name, *rest = path
    inner = _with_value(getattr(model, name), rest, value) if rest else value
    return model.model_copy(update={name: inner})


class Configuration(Component):
    """Makes the data directory's skeleton, and knows whether the files still say what runs."""

    name: ClassVar[str] = "configuration"
    phase: ClassVar[Phase] = Phase.PRE_INIT
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    def __init__(self, loaded: LoadedConfiguration, data: DataDirectory) -> None:
        self.loaded = loaded
        self.data = data
        self.not_in_force: Sequence[str] = ()
        """What the last reload found in the files and did not apply, a sentence each."""

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Make what is missing of the data directory, mode 0700.

        Raises:
          ConfigError: it cannot be made; the message says whose permission or which disk.
        """
        # Nine stat calls are microseconds; a thread is only worth its hop when something is to do.
        if not all(_is_private(path) for path in self._skeleton()[1:]):
            await trio.to_thread.run_sync(self._make_skeleton)
        self._warn()
        for path, reason in (await self._differing()).items():
            log.warning(
                "a configuration file changed while the node was starting; what was read first runs",
                extra={"file": path, "reason": reason},
            )

    async def shutdown(self) -> None:
        """Nothing is held."""

    async def health_check(self, depth: HealthDepth) -> Health:
        """Deep: whether the files on disk still are what runs. A difference is no ill health."""
        if depth is HealthDepth.SHALLOW or not self.loaded.files:
            return Health(HealthState.HEALTHY)
        differing = await self._differing()
        if not differing:
            message = "; ".join(self.not_in_force)
            return Health(HealthState.HEALTHY, message, {"digest": self.loaded.digest})
        return Health(
            HealthState.HEALTHY,
            "the configuration on disk differs from what runs: "
            + ", ".join(f"{path} {reason}" for path, reason in differing.items())
            + "; SIGHUP applies what can be applied without a restart",
            {"digest": self.loaded.digest, "differing": dict(differing)},
        )

    async def reread(self) -> LoadedConfiguration:
        """Load again from the same files, variables and flags; what runs is left alone.

        Raises:
          ConfigInvalidError, ConfigUnreadableError: the new files cannot be used.
          RestoredConfigurationError: the node runs on its last known good copy.
        """
        inputs = self.loaded.inputs
        if inputs is None:
            raise RestoredConfigurationError(
                "cannot reload the configuration",
                why="the node was started with --last-known-good and runs on a stored copy",
                remedy="correct the configuration files and restart without --last-known-good",
            )
        # A node that began without a file finds the first one that is written for it.
        files = self.loaded.files or usual_file(os.F_OK)
        with trio.move_on_after(READ_TIMEOUT_SECONDS):
            return await trio.to_thread.run_sync(
                load, files, inputs.overrides, inputs.environ, abandon_on_cancel=True
            )
        from novacron.config.errors import ConfigUnreadableError

        raise ConfigUnreadableError(
            "cannot read the configuration files",
            why=f"reading them takes longer than {READ_TIMEOUT_SECONDS:g} s",
            remedy="check that they are regular files, on a file system that responds",
        )

    def adopt(self, loaded: LoadedConfiguration) -> None:
        """*loaded* runs from now on: health compares the files with it."""
        self.loaded = loaded
        self._warn()

    def _warn(self) -> None:
        for warning in self.loaded.warnings:
            log.warning("%s", warning)

    def _skeleton(self) -> list[Path]:
        data = self.data
        return [
            data.root,
            data.boot,
            data.secrets,
            data.pki,
            data.audit,
            data.database,
            data.log,
            data.run,
            data.quarantine_area,
        ]

    def _make_skeleton(self) -> None:
        for number, path in enumerate(self._skeleton()):
            try:
                if number == 0:
                    # Directories above are shared with others; only the node's own are private.
                    make_directory(path.parent, 0o755)
                path.mkdir(mode=0o700, exist_ok=True)
                # Never the root: an existing one may be /tmp, given by mistake.
                if number and stat.S_IMODE(path.stat().st_mode) & 0o077:
                    path.chmod(0o700)
                    log.warning(
                        "a directory of the node was open to other users; closed it",
                        extra={"directory": str(path)},
                    )
            except OSError as exc:
                raise _directory_error(path, exc) from exc

    async def _differing(self) -> Mapping[str, str]:
        """Files whose content is not what was loaded, and in what way."""
        if not self.loaded.files:
            return {}
        return await trio.to_thread.run_sync(self._differing_now)

    def _differing_now(self) -> Mapping[str, str]:
        from novacron.config.errors import ConfigUnreadableError
        from novacron.config.files import digest_of_file

        found = {}
        for path, digest in zip(self.loaded.files, self.loaded.file_digests, strict=True):
            try:
                if digest_of_file(path) != digest:
                    found[str(path)] = "was changed"
            except ConfigUnreadableError as error:
                found[str(path)] = f"cannot be read ({error.why})"
        return found


def _is_private(path: Path) -> bool:
    try:
        mode = os.stat(path).st_mode
    except OSError:
        return False
    return stat.S_ISDIR(mode) and not stat.S_IMODE(mode) & 0o077


def _directory_error(path: Path, exc: OSError) -> ConfigError:
    what = f"cannot make the directory {path}"
    key = "system.data_dir"
    if link := dangling_link(path):
        return DataDirectoryInvalidError(what, why=link, remedy=DANGLING_LINK_REMEDY, key=key)
    if exc.errno in (errno.EACCES, errno.EPERM):
        return DataDirectoryDeniedError(
            what,
            why="permission is denied to the user this runs as",
            remedy="make it for that user, as root (install -d -m 700 -o USER), or set another one",
            key=key,
        )
    if exc.errno == errno.EROFS:
        return DataDirectoryDeniedError(
            what,
            why="the file system is read-only",
            remedy="mount it writable, or set another directory",
            key=key,
        )
    if exc.errno in (errno.ENOSPC, errno.EDQUOT):
        return DataDirectoryFullError(
            what,
            why="the disk is full" if exc.errno == errno.ENOSPC else "the quota is used up",
            remedy="free some space, or set another directory",
            key=key,
        )
    if exc.errno in (errno.EEXIST, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP):
        return DataDirectoryInvalidError(
            what,
            why="a part of the path is not a directory"
            if exc.errno in (errno.EEXIST, errno.ENOTDIR)
            else exc.strerror or "the path cannot be used",
            remedy="move away what is in its place, or set a path that can be a directory",
            key=key,
        )
    return DataDirectoryUnavailableError(
        what,
        why=exc.strerror or str(exc),
        remedy="check the disk, or set another directory",
        key=key,
    )
