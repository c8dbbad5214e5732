"""The configuration component: creates the data directory, detects changed files and reloads."""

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
from novacron.config.errors import ConfigUnreadableError
from novacron.config.loaded import LoadedConfiguration, digest_of
from novacron.config.loading import load
from novacron.config.options import default_files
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
from novacron.pacing.timeouts import FACTOR, hang_timeout
from novacron.record import Record

log = logging.getLogger("novacron.config")

READ_TIMEOUT_SECONDS = hang_timeout(20.0)
"""For reading files at a reload. The node handles no other signal meanwhile, not even SIGTERM."""

_Model = TypeVar("_Model", bound=BaseModel)


class Change(Record):
    """A key whose value differs between two configurations. The values are redacted."""

    key: str
    old: Any
    new: Any
    reloadable: bool
    """False if the change requires a restart; a reload rejects it."""


class DataDirectoryDeniedError(ConfigError, DeniedError):
    """Permission to create or use the data directory is denied."""

    code = "config.data_directory_denied"


class DataDirectoryInvalidError(ConfigError, InvalidError):
    """The data directory's path cannot be a directory."""

    code = "config.data_directory_invalid"


class DataDirectoryFullError(ConfigError, TransientError):
    """There is no disk space to create the data directory."""

    code = "config.data_directory_full"


class DataDirectoryUnavailableError(ConfigError, UnavailableError):
    """An I/O error prevents creating the data directory."""

    code = "config.data_directory_unavailable"


class RestoredConfigurationError(ConfigError, ConflictError):
    """The node runs on its last known good configuration, which cannot be reloaded."""

    code = "config.restored"


def diff_configurations(old: LoadedConfiguration, new: LoadedConfiguration) -> list[Change]:
    """Return the keys that differ between two configurations, in schema order."""
    if old.digest == new.digest:
        return []
    from novacron.config import keys
    from novacron.config.explain import redact_value

    found = []
    for key in keys.all_keys().values():
        value_in = attrgetter(key.name)
        before, after = value_in(old.settings), value_in(new.settings)
        if before != after:
            found.append(
                Change(
                    key.name, redact_value(key, before), redact_value(key, after), key.reloadable
                )
            )
    return found


def apply_changes(
    old: LoadedConfiguration, new: LoadedConfiguration, keys: Iterable[str]
) -> LoadedConfiguration:
    """Return the configuration after a reload from *old* to *new* that applied only *keys*."""
    unapplied = {change.key for change in diff_configurations(old, new)}.difference(keys)
    if not unapplied:
        return new

    def is_change_unapplied(path: Sequence[str]) -> bool:
        """Return whether the configuration key *path* keeps its old value after the reload."""
        # Each name in a map has its own entry.
        return ".".join(path) in unapplied or ".".join(path[:-1]) in unapplied

    settings = new.settings
    for key in unapplied:
        settings = _copy_with_setting(settings, key.split("."), old.value(key))
    entries = {path: entry for path, entry in new.entries.items() if not is_change_unapplied(path)}
    entries |= {path: entry for path, entry in old.entries.items() if is_change_unapplied(path)}
    return new._replace(settings=settings, digest=digest_of(settings), entries=entries)


def _copy_with_setting(model: _Model, path: Sequence[str], value: Any) -> _Model:
    """Return a copy of the settings *model* with the key at *path* set to *value*."""
    name, *rest = path
    inner = _copy_with_setting(getattr(model, name), rest, value) if rest else value
    return model.model_copy(update={name: inner})


class Configuration(Component):
    """Creates the data directory and detects configuration files that changed since loading."""

    name: ClassVar[str] = "configuration"
    phase: ClassVar[Phase] = Phase.PRE_INIT
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    def __init__(self, loaded: LoadedConfiguration, data: DataDirectory) -> None:
        self.loaded = loaded
        self.data = data
        self.unapplied_changes: Sequence[str] = ()
        """One message for each change that the last reload did not apply."""

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Create the missing parts of the data directory with mode 0700, or raise ConfigError."""
        # Nine stat calls take microseconds; use a thread only if there is work to do.
        if not all(
            _is_owner_only_directory(path) for path in self._required_data_directories()[1:]
        ):
            await trio.to_thread.run_sync(self._create_data_directories)
        self._log_config_warnings()
        if FACTOR != 1:
            log.info("timeouts that guard against a hang are stretched", extra={"factor": FACTOR})
        for path, reason in (await self._changed_files()).items():
            log.warning(
                "a configuration file changed during startup; using the version that was read first",
                extra={"file": path, "reason": reason},
            )

    async def shutdown(self) -> None:
        """Do nothing: the component holds no resources."""

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report healthy; a deep check also notes files that changed since they were loaded."""
        if depth is HealthDepth.SHALLOW or not self.loaded.files:
            return Health(HealthState.HEALTHY)
        differing = await self._changed_files()
        if not differing:
            message = "; ".join(self.unapplied_changes)
            return Health(HealthState.HEALTHY, message, {"digest": self.loaded.digest})
        return Health(
            HealthState.HEALTHY,
            "the configuration on disk differs from the running configuration: "
            + ", ".join(f"{path} {reason}" for path, reason in differing.items())
            + "; send SIGHUP to apply the changes that need no restart",
            {"digest": self.loaded.digest, "differing": dict(differing)},
        )

    async def reread(self) -> LoadedConfiguration:
        """Load the same files, variables and flags again, without applying the result.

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
        # A node that started without a file picks up one that was created since.
        files = self.loaded.files or default_files(os.F_OK)
        with trio.move_on_after(READ_TIMEOUT_SECONDS):
            return await trio.to_thread.run_sync(
                load, files, inputs.overrides, inputs.environ, abandon_on_cancel=True
            )

        raise ConfigUnreadableError(
            "cannot read the configuration files",
            why=f"timed out after {READ_TIMEOUT_SECONDS:g} s",
            remedy="check that they are regular files on a responsive file system",
        )

    def adopt(self, loaded: LoadedConfiguration) -> None:
        """Make *loaded* the running configuration, which health checks compare the files with."""
        self.loaded = loaded
        self._log_config_warnings()

    def _log_config_warnings(self) -> None:
        for warning in self.loaded.warnings:
            log.warning("%s", warning)

    def _required_data_directories(self) -> list[Path]:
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

    def _create_data_directories(self) -> None:
        for number, path in enumerate(self._required_data_directories()):
            try:
                if number == 0:
                    # Parent directories are shared; only the node's own are private.
                    make_directory(path.parent, 0o755)
                path.mkdir(mode=0o700, exist_ok=True)
                # Never the root: an existing one may be /tmp, given by mistake.
                if number and stat.S_IMODE(path.stat().st_mode) & 0o077:
                    path.chmod(0o700)
                    log.warning(
                        "a node directory was accessible to other users; changed its mode to 0700",
                        extra={"directory": str(path)},
                    )
            except OSError as exc:
                raise _directory_creation_error(path, exc) from exc

    async def _changed_files(self) -> Mapping[str, str]:
        """Return the configuration files that changed since loading, each with a reason."""
        if not self.loaded.files:
            return {}
        return await trio.to_thread.run_sync(self._find_changed_config_files)

    def _find_changed_config_files(self) -> Mapping[str, str]:
        from novacron.config.files import digest_of_file

        found = {}
        for path, digest in zip(self.loaded.files, self.loaded.file_digests, strict=True):
            try:
                if digest_of_file(path) != digest:
                    found[str(path)] = "was changed"
            except ConfigUnreadableError as error:
                found[str(path)] = f"cannot be read ({error.why})"
        return found


def _is_owner_only_directory(path: Path) -> bool:
    try:
        mode = os.stat(path).st_mode
    except OSError:
        return False
    return stat.S_ISDIR(mode) and not stat.S_IMODE(mode) & 0o077


def _directory_creation_error(path: Path, exc: OSError) -> ConfigError:
    what = f"cannot create the directory {path}"
    key = "system.data_dir"
    if link := dangling_link(path):
        return DataDirectoryInvalidError(what, why=link, remedy=DANGLING_LINK_REMEDY, key=key)
    if exc.errno in (errno.EACCES, errno.EPERM):
        return DataDirectoryDeniedError(
            what,
            why="permission denied",
            remedy="create the directory for the node's user as root (install -d -m 700 -o USER), or choose another directory",
            key=key,
        )
    if exc.errno == errno.EROFS:
        return DataDirectoryDeniedError(
            what,
            why="the file system is read-only",
            remedy="remount the file system read-write, or choose another directory",
            key=key,
        )
    if exc.errno in (errno.ENOSPC, errno.EDQUOT):
        return DataDirectoryFullError(
            what,
            why="the disk is full" if exc.errno == errno.ENOSPC else "the disk quota is exceeded",
            remedy="free some space, or choose another directory",
            key=key,
        )
    if exc.errno in (errno.EEXIST, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP):
        return DataDirectoryInvalidError(
            what,
            why="a path component is not a directory"
            if exc.errno in (errno.EEXIST, errno.ENOTDIR)
            else exc.strerror or "the path cannot be used",
            remedy="move the conflicting file away, or choose another path",
            key=key,
        )
    return DataDirectoryUnavailableError(
        what,
        why=exc.strerror or str(exc),
        remedy="check the disk, or choose another directory",
        key=key,
    )
