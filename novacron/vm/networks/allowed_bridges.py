"""Reads ``vm.bridges`` for the network service, which does not trust the node."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from pathlib import Path

from novacron.config import options
from novacron.config.errors import ConfigUnreadableError
from novacron.config.layers import Layers
from novacron.config.validation import validate_layer
from novacron.vm.errors import VmUnavailableError

_KEY = ("vm", "bridges")


def allowed_bridges(node_arguments: Sequence[str]) -> list[str]:
    """Return ``vm.bridges`` as a node with these arguments and this environment would read it.

    Errors in other keys are ignored: they must not prevent a running node from restarting a VM.
    Raises VmUnavailableError if the configuration is unreadable or this key is invalid.
    """
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    options.add_configuration_options(parser)
    layers = Layers()
    try:
        args, _ = parser.parse_known_args(node_arguments)
        for file in options.named_files(args, os.environ) or options.default_files(os.F_OK):
            layers.add_file(Path(file))
    except argparse.ArgumentError as exc:
        raise VmUnavailableError(
            "the network service cannot read the node's arguments",
            why=str(exc),
            remedy="correct NOVACRON_ARGS in /etc/novacron/environment, and restart the node",
        ) from exc
    except ConfigUnreadableError as exc:
        raise VmUnavailableError(
            f"the network service {exc.what}",
            why=exc.why,
            remedy="keep the file in /etc/novacron, readable for the group novacron: "
            "chgrp novacron FILE; chmod g+r FILE",
        ) from exc
    layers.add_environment(os.environ, warn=False)
    layers.add_overrides(options.overrides_from(args))
    entry = layers.merged({}).get(_KEY)
    # A problem without a key affects a whole file, which may be the one that lists the bridges.
    problems = [problem for problem in layers.problems if problem.key in ("", ".".join(_KEY))]
    if entry is not None:
        problems += validate_layer({_KEY: entry})
    if problems:
        raise VmUnavailableError(
            "the network service cannot determine the allowed bridges",
            why=f"{problems[0].source}: {problems[0].message}",
            remedy="run `novacron config check` and correct the configuration",
            key="vm.bridges",
        )
    return [] if entry is None else list(entry.value)
