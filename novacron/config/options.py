"""The configuration options shared by all command line entry points."""

from __future__ import annotations

import argparse
import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.config import shortcut
from novacron.config.paths import default_data_dir
from novacron.config.provenance import Override
from novacron.data_directory import DataDirectory
from novacron.errors import ConfigError
from novacron.files.sealed import read_sealed
from novacron.system import installation, rights

if TYPE_CHECKING:
    from novacron.config.loaded import LoadedConfiguration

_SHORTHANDS = {
    "data_dir": ("--data-dir", "system.data_dir"),
    "log_level": ("--log-level", "system.log_level"),
    "log_format": ("--log-format", "system.log_format"),
}


FILE_VARIABLE = "NOVACRON_CONFIG"
PRECEDENCE = "Precedence: options, NOVACRON_ variables, files, the settings of `cluster init` or `cluster join`, the profile of dwcp.mode, defaults."


def add_configuration_options(parser: argparse._ActionsContainer) -> None:
    """Add ``--config``, ``--set`` and the shorthands for common keys to *parser*."""
    group = parser.add_argument_group("configuration", PRECEDENCE)
    group.add_argument(
        "-c",
        "--config",
        action="append",
        default=[],
        metavar="FILE",
        help="YAML or JSON file; repeatable, later files take precedence. Default: the first that exists of NOVACRON_CONFIG, ~/.config/novacron/novacron.yaml and /etc/novacron/novacron.yaml",
    )
    group.add_argument(
        "--set",
        action="append",
        default=[],
        dest="settings",
        type=_parse_set_option,
        metavar="KEY=VALUE",
        help="set one key, e.g. --set api.port=0; repeatable. Use a reference for secrets, never the secret itself",
    )
    for flag, key in _SHORTHANDS.values():
        value = flag.rpartition("-")[2].upper()
        group.add_argument(flag, metavar=value, help=f"short for --set {key}={value}")


def _parse_set_option(text: str) -> Override:
    key, equals, value = text.partition("=")
    if not equals or not key.strip():
        raise argparse.ArgumentTypeError("expected KEY=VALUE, for example api.port=0")
    # Omit the value: it may be long, or a secret given by mistake.
    return Override(key.strip(), value, f"--set {key.strip()}")


def overrides_from(args: argparse.Namespace) -> tuple[Override, ...]:
    """Return the key overrides in *args*; a shorthand takes precedence over ``--set``."""
    found: list[Override] = list(args.settings)
    for attribute, (flag, key) in _SHORTHANDS.items():
        value: Any = getattr(args, attribute, None)
        if value is not None:
            found.append(Override(key, value, flag))
    return tuple(found)


def load_from(
    args: argparse.Namespace,
    environ: Mapping[str, str] | None = None,
    *,
    with_cluster_settings: bool = True,
) -> LoadedConfiguration:
    """Load the configuration that the command line options, or else the default files, name."""
    from novacron.config.loading import load

    environ = os.environ if environ is None else environ
    files = named_files(args, environ) or default_files(os.F_OK)
    return load(files, overrides_from(args), environ, with_cluster_settings=with_cluster_settings)


def load_for_command(args: argparse.Namespace) -> LoadedConfiguration:
    """Load a CLI command's configuration, preferring the running node's unless files are named."""
    from novacron.config.loading import load, restore

    if not named_files(args, os.environ):
        root = find_data_directory(args, os.environ)
        copy = running_configuration(DataDirectory(root))
        if copy is not None:
            # The node's own setting may be relative to its working directory.
            here = Override("system.data_dir", str(root), "the running node")
            return restore(copy, (*overrides_from(args), here), "the running node", os.environ)
    # A file that only the node can read must not prevent others from calling its API.
    files = named_files(args, os.environ) or default_files(os.R_OK)
    return load(files, overrides_from(args), os.environ)


def node_settings(args: argparse.Namespace) -> shortcut.NodeSettings:
    """Return the part of :func:`load_for_command` that a call to the local node needs."""
    with suppress(shortcut.NeedsSchemaError):
        given = shortcut.given_data_dir(overrides_from(args), os.environ)
        files = named_files(args, os.environ)
        if not files:
            data = DataDirectory(find_data_directory(args, os.environ))
            if (copy := running_configuration(data)) is not None:
                return shortcut.from_copy(copy, data)
        return shortcut.Files(files or default_files(os.R_OK)).node_settings(given)
    from novacron.config.loading import data_directory_for

    settings = load_for_command(args).settings
    return shortcut.NodeSettings(
        data_directory_for(settings), settings.api.tls, settings.security.ca_certificate
    )


def running_configuration(data: DataDirectory) -> Mapping[str, Any] | None:
    """Return the running node's configuration; None if none runs or it is another user's."""
    try:
        # It names secret files and programs, so root must not trust another user's copy.
        if os.stat(data.boot).st_uid not in (0, os.geteuid()):
            return None
        holder = json.loads(data.lock.read_bytes())
        os.kill(int(holder["pid"]), 0)
        # After a reload the first is newer; after a --last-known-good boot, the second.
        for name in ("last-known-good.json", "checkpoint.json"):
            body = read_sealed(data.boot / name)
            if body is not None and body["boot_id"] == holder["boot_id"]:
                found: Mapping[str, Any] = body["configuration"]
                return found
    except (OSError, ValueError, KeyError, TypeError):
        # Missing or corrupt: fall back to the files and variables.
        pass
    return None


def named_files(args: argparse.Namespace, environ: Mapping[str, str]) -> tuple[str, ...]:
    """Return the files named by ``--config`` or ``NOVACRON_CONFIG``."""
    named = environ.get(FILE_VARIABLE, "")
    return tuple(args.config) or ((named,) if named else ())


def user_directory() -> str:
    """Return the user's XDG configuration directory."""
    # The XDG base directory specification: a relative path is to be ignored.
    own = os.environ.get("XDG_CONFIG_HOME", "")
    return own if os.path.isabs(own) else os.path.join(os.path.expanduser("~"), ".config")


def default_files(access: int) -> tuple[str, ...]:
    """Return the user's configuration file, else the system's, if it passes the *access* check."""
    own = os.path.join(user_directory(), "novacron", "novacron.yaml")
    for path in (own, installation.CONFIGURATION_FILE):
        with rights.as_reader(path):
            if os.access(path, access):
                return (path,)
    return ()


def find_data_directory(args: argparse.Namespace, environ: Mapping[str, str]) -> Path:
    """Return the data directory, even if the configuration is invalid."""
    candidates = [each.value for each in overrides_from(args) if each.key == "system.data_dir"][-1:]
    candidates += [environ[name] for name in shortcut.DATA_DIR_VARIABLES if environ.get(name)]
    files = named_files(args, environ) or default_files(os.F_OK)
    fallback = Path(default_data_dir())
    if files == (installation.CONFIGURATION_FILE,) and installation.is_installed():
        fallback = installation.DATA_DIRECTORY
    try:
        with suppress(shortcut.NeedsSchemaError):
            if candidates:
                return shortcut.parse_data_dir(candidates[0]).root
            shortcut.given_data_dir(overrides_from(args), environ)
            parsed = shortcut.Files(files)
            data = parsed.data_directory()
            if data.root != fallback:
                parsed.check_validated(data)
            return data.root
        from novacron.config.loading import data_directory_for, load

        if candidates:
            loaded = load((), {"system.data_dir": candidates[0]}, {}, with_cluster_settings=False)
        else:
            loaded = load_from(args, environ, with_cluster_settings=False)
        return data_directory_for(loaded.settings).root
    except ConfigError:
        return fallback
