"""SIGHUP: read the configuration again, and apply the keys that need no restart."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import trio

from novacron.boot.checkpoint import BootState, StateWriteError
from novacron.boot.engine import Engine
from novacron.boot.options import HealthOptions
from novacron.component import ReloadableComponent
from novacron.config.component import Configuration, changes, merged
from novacron.errors import ConfigError
from novacron.record import Record

_log = logging.getLogger("novacron.node")


class Outcome(Record):
    applied: Sequence[str] = ()
    refused: Sequence[str] = ()
    """Changed keys that need a restart."""
    failed: Sequence[str] = ()
    """Components that did not take their new settings."""
    problem: str | None = None
    """Why the node keeps the whole configuration it had."""


async def reload(engine: Engine, state: BootState) -> Outcome:
    """An invalid configuration changes nothing."""
    components = {name: unit.component for name, unit in engine.runtime.units.items()}
    configuration = components[Configuration.name]
    assert isinstance(configuration, Configuration)
    try:
        loaded = await configuration.reread()
    except ConfigError as exc:
        _log.error("the configuration was not reloaded: %s", exc)
        return Outcome(problem=str(exc))
    found = changes(configuration.loaded, loaded)
    applied = {change.key: change.new for change in found if change.reloadable}
    refused = [change.key for change in found if not change.reloadable]
    failed = set()
    for name, one in components.items():
        if isinstance(one, ReloadableComponent) and applied.keys() & one.reloadable_keys:
            for section in {key.partition(".")[0] for key in one.reloadable_keys}:
                try:
                    await one.reload(getattr(loaded.settings, section))
                except Exception:
                    failed.add(name)
                    _log.exception(
                        "a component did not take its new settings", extra={"component": name}
                    )
    if refused:
        _log.error("these changed keys need a restart and stay as they are: %s", ", ".join(refused))
        loaded = merged(configuration.loaded, loaded, applied)
    configuration.adopt(loaded)
    engine.monitor.options = HealthOptions(**dict(loaded.settings.boot.health))
    # For --last-known-good, and for commands that run beside the node.
    state.describe_configuration(loaded.digest, loaded.as_dict())
    try:
        await trio.to_thread.run_sync(state.remember_known_good)
    except StateWriteError as exc:
        _log.warning("%s", exc)
    _log.info("configuration reloaded", extra={"changed": applied})
    return Outcome(list(applied), refused, sorted(failed))
