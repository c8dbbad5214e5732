"""SIGHUP: rereads the configuration and its files, and applies what needs no restart.

Components see only the settings that will be in effect, and a key counts as applied only once its
component has accepted it.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence

import trio

from novacron.boot.checkpoint import BootState, StateWriteError
from novacron.boot.engine import BootEngine
from novacron.boot.options import HealthOptions
from novacron.component import ReloadableComponent
from novacron.config import LoadedConfiguration
from novacron.config.component import Configuration, apply_changes, diff_configurations
from novacron.errors import ConfigError, NovaCronError
from novacron.node.composition import check_component_names
from novacron.record import Record

_log = logging.getLogger("novacron.node")


class Outcome(Record):
    applied: Sequence[str] = ()  # keys whose new value or changed file is in effect
    refused: Sequence[str] = ()  # keys whose new value or changed file needs a restart
    failed: Sequence[str] = ()  # components that rejected a change
    problem: str | None = None  # why the whole reload was rejected
    errors: Mapping[str, str] = {}
    """The reason for each key that a *failed* component rejected; these are unchanged."""

    def unapplied_changes(self) -> list[str]:
        """Return a message for each configuration change that was not applied."""
        found = [f"the change of {key} was not applied: {why}" for key, why in self.errors.items()]
        if self.refused:
            keys = ", ".join(self.refused)
            found.append(f"these changed keys need a restart to take effect: {keys}")
        if self.problem:
            found.append(f"the configuration was not reloaded: {self.problem}")
        return found


async def reload(engine: BootEngine, state: BootState) -> Outcome:
    """Reload the configuration and return the outcome. An invalid one changes nothing."""
    components = {name: unit.component for name, unit in engine.runtime.units.items()}
    configuration = components[Configuration.name]
    assert isinstance(configuration, Configuration)
    try:
        requested = await configuration.reread()
        check_component_names(requested)
    except ConfigError as exc:
        return _report_unapplied(Outcome(problem=str(exc)), engine, configuration)
    attempt = _ReloadAttempt(configuration.loaded, requested)
    for component in components.values():
        if isinstance(component, ReloadableComponent):
            await attempt.apply_keys(component)
            await attempt.reread_files(component)
    running = attempt.running
    configuration.adopt(running)
    engine.monitor.reconfigure(HealthOptions(**dict(running.settings.boot.health)))
    # For --last-known-good, and for commands that run beside the node.
    state.set_configuration(running.digest, running.as_dict())
    try:
        await trio.to_thread.run_sync(state.save_known_good)
    except StateWriteError as exc:
        _log.warning("%s", exc)
    outcome = _report_unapplied(attempt.outcome(), engine, configuration)
    changed = {key: running.explain(key).value for key in outcome.applied}
    _log.info("configuration reloaded", extra={"changed": changed})
    return outcome


def _report_unapplied(
    outcome: Outcome, engine: BootEngine, configuration: Configuration
) -> Outcome:
    """Report unapplied changes in the log, the status and the deep health check."""
    for sentence in configuration.unapplied_changes:
        engine.view.withdraw_warning(sentence)
    configuration.unapplied_changes = outcome.unapplied_changes()
    for sentence in configuration.unapplied_changes:
        _log.error("%s", sentence)
        engine.view.warn(sentence)
    return outcome


class _ReloadAttempt:
    """One reload, from the previous configuration towards the requested one."""

    def __init__(self, before: LoadedConfiguration, requested: LoadedConfiguration) -> None:
        self._before = before
        self._requested = requested
        found = diff_configurations(before, requested)
        self._accepted = [change.key for change in found if change.reloadable]
        self._refused = [change.key for change in found if not change.reloadable]
        self.running = apply_changes(before, requested, self._accepted)  # if nothing more fails
        self._reread: list[str] = []
        self._failed: set[str] = set()
        self._errors: dict[str, str] = {}

    def outcome(self) -> Outcome:
        """Return which configuration keys the reload applied, refused or failed on."""
        applied = list(dict.fromkeys([*self._accepted, *self._reread]))
        return Outcome(applied, self._refused, sorted(self._failed), errors=self._errors)

    async def apply_keys(self, component: ReloadableComponent) -> None:
        """Apply changed keys to a component, even one that is down: it restarts with them."""
        keys = [key for key in self._accepted if key in component.reloadable_keys]
        if not keys:
            return
        try:
            await _reload_config_sections(component, self.running, keys)
        except Exception as exc:
            self._record_failure(component, keys, exc)
            self._accepted = [key for key in self._accepted if key not in keys]
            self.running = apply_changes(self._before, self._requested, self._accepted)
            try:
                # The component may have applied some keys before it failed.
                await _reload_config_sections(component, self.running, keys)
            except Exception:
                _log.exception(
                    "a component did not return to its previous settings; restart the node",
                    extra={"component": component.name},
                )

    async def reread_files(self, component: ReloadableComponent) -> None:
        """Have *component* reread the files that its configuration keys name."""
        for key in component.file_keys:
            if key in self._refused or key in self._errors:
                continue  # Already reported as unchanged, and its old file may be gone.
            try:
                change = await component.reread(key)
            except Exception as exc:
                self._record_failure(component, [key], exc)
            else:
                self._reread += change.applied
                self._refused += change.need_restart

    def _record_failure(
        self, component: ReloadableComponent, keys: Sequence[str], error: Exception
    ) -> None:
        """Note that *component* failed to apply the reloaded configuration *keys*."""
        if not isinstance(error, NovaCronError):
            _log.error(
                "a component failed to reload its configuration",
                extra={"component": component.name},
                exc_info=error,
            )
        self._failed.add(component.name)
        self._errors = dict.fromkeys(keys, str(error) or type(error).__name__) | self._errors


async def _reload_config_sections(
    component: ReloadableComponent, running: LoadedConfiguration, keys: Collection[str]
) -> None:
    for section in sorted({key.partition(".")[0] for key in keys}):
        await component.reload(getattr(running.settings, section))
