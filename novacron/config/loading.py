"""Loads settings from files, variables and flags, or reports all their errors."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from novacron.config import cluster_settings
from novacron.config.loaded import Inputs, LoadedConfiguration, digest_of
from novacron.config.paths import resolve_data_directory
from novacron.config.provenance import Override
from novacron.config.schema import Settings, as_plain
from novacron.data_directory import DataDirectory
from novacron.system import rights


def load(
    files: Sequence[str | os.PathLike[str]] = (),
    overrides: Mapping[str, Any] | Iterable[Override] = (),
    environ: Mapping[str, str] | None = None,
    *,
    with_cluster_settings: bool = True,
) -> LoadedConfiguration:
    """Load and validate the configuration from all its sources.

    Precedence, highest first: *overrides* (command line), *environ* (``os.environ`` when None),
    *files* (a later one wins over an earlier one), the cluster settings in the data directory, the
    profile of ``dwcp.mode``, defaults.

    Raises:
      ConfigInvalidError: names every problem of every layer.
      ConfigUnreadableError: a file is missing or cannot be read.
    """
    if environ is None:
        environ = os.environ
    overrides = dict(overrides) if isinstance(overrides, Mapping) else tuple(overrides)
    relevant = {name: text for name, text in environ.items() if name.startswith("NOVACRON_")}
    has_inputs = files or overrides or relevant
    if not has_inputs and not (with_cluster_settings and _find_cluster_settings(None)):
        # The common case: nothing to read or validate (a test validates the defaults).
        settings = Settings.model_construct()
        return LoadedConfiguration(settings, digest_of(settings))
    from novacron.config.layers import Layers
    from novacron.config.validation import build_configuration

    layers = Layers()
    paths = tuple(Path(file).absolute() for file in files)
    digests = []
    for path in paths:
        with rights.as_reader(path):
            digests.append(layers.add_file(path))
    layers.add_environment(relevant)
    layers.add_overrides(overrides)
    data_dir = layers.merged({}).get(("system", "data_dir"))
    if with_cluster_settings and (found := _find_cluster_settings(data_dir and data_dir.value)):
        cluster_settings.add_lowest_layer(layers, found)
    return build_configuration(layers, layers.profile())._replace(
        files=paths, file_digests=tuple(digests), inputs=Inputs(overrides, relevant)
    )


def _find_cluster_settings(data_dir: object) -> Path | None:
    """Return the cluster settings file, if it exists. *data_dir* is not validated yet."""
    if not isinstance(data_dir, str | os.PathLike | None):
        return None
    try:
        path = resolve_data_directory(data_dir).cluster_settings
        return path if cluster_settings.exists(path) else None
    except (ValueError, RuntimeError):
        return None  # Not a valid path; validation reports that.


def restore(
    copy: Mapping[str, Any],
    overrides: Mapping[str, Any] | Iterable[Override] = (),
    name: str = "last known good configuration",
    environ: Mapping[str, str] | None = None,
) -> LoadedConfiguration:
    """Rebuild a configuration from a *copy* saved by :meth:`LoadedConfiguration.as_dict`.

    Keys of another release cause warnings. Files and profiles are not read, but *overrides* and
    *environ* still take precedence. Raises ConfigInvalidError if the copy is corrupt.
    """
    from novacron.config.layers import Layers
    from novacron.config.validation import build_configuration

    layers = Layers()
    layers.add_copy(_without_defaults(copy, as_plain(Settings.model_construct())), name)
    layers.add_environment(environ or {}, warn=False)
    layers.add_overrides(overrides)
    return build_configuration(layers, {})


def _without_defaults(copy: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the non-default part of *copy*; validating all of it would take ten times as long."""
    found = {}
    for name, value in copy.items():
        default = defaults.get(name)
        if isinstance(value, Mapping) and isinstance(default, Mapping) and default:
            value = _without_defaults(value, default)
            if not value:
                continue
        elif name in defaults and value == default and type(value) is type(default):
            continue
        found[name] = value
    return found


def data_directory_for(settings: Settings) -> DataDirectory:
    """Return the data directory set by ``system.data_dir``, or this user's default."""
    return resolve_data_directory(settings.system.data_dir)
