"""What a reload reports is what is in force. The components are a node's own, started only where a test
needs it: one that is not started stands for one that is down and will be restored."""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import reduce
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio

from novacron.boot.engine import BootEngine
from novacron.boot.node_view import EngineView
from novacron.component import HealthDepth, NodeView, ReloadableComponent
from novacron.config import LoadedConfiguration, load
from novacron.config.keys import ConfigKey, ValueType, all_keys
from novacron.config.loaded import digest_of
from novacron.config.named_files import ON_CHANGE, OnChange
from novacron.config.schema import Settings, as_plain
from novacron.data_directory import DataDirectory
from novacron.dwcp.amst.service import TransportService
from novacron.dwcp.hde.dictionary import HEADER, retrained_id, serialize_dictionary, shipped_paths
from novacron.log import early
from novacron.node.composition import boot_engine_options, component_classes, resolve
from novacron.node.reload import Outcome, reload
from tests.api.stand_ins import IdentityStandIn
from tests.security.issuing import OutsideAuthority, key_pem, pem, write_private
from tests.waiting import DEADLINE

KEYS = {key.name: key for key in all_keys().values()}
RELOADABLE = [name for name, key in KEYS.items() if key.reloadable]
DEFAULTS = Settings.model_construct()
RULE_FILES = "monitoring.alerts.rule_files"


class Node:
    """The engine and components of a node whose configuration file has the dotted keys *values*."""

    def __init__(self, directory: Path, values: dict[str, Any] | None = None) -> None:
        self.file = directory / "node.json"
        self.values = {"monitoring.port": 0}
        self._write(values or {})
        data = DataDirectory(directory / "data")
        loaded = load([self.file], {"system.data_dir": str(data.root)}, {})
        self.view = EngineView("boot", os.getpid(), time.time())
        self.view.ready_seconds = 0.5
        definitions = resolve(loaded, data, {NodeView: self.view})
        options = boot_engine_options(loaded.settings)
        self.engine = BootEngine(definitions, options, self.view, publish=lambda event: None)
        self.parts: dict[str, Any] = {one.name: one.component for one in definitions}
        for name in ("security", "monitoring"):
            self.parts[name]._identity = IdentityStandIn()
        self.known_good = loaded.as_dict()

    def set_configuration(self, digest: str, configuration: dict[str, Any]) -> None:
        self.known_good = configuration

    def save_known_good(self) -> None:
        """With the method above, all that a reload needs of the boot's state."""

    @property
    def running(self) -> LoadedConfiguration:
        return self.parts["configuration"].loaded

    def _write(self, values: dict[str, Any]) -> None:
        self.values |= values
        tree: dict[str, Any] = {}
        for key, value in self.values.items():
            *sections, name = key.split(".")
            reduce(lambda at, part: at.setdefault(part, {}), sections, tree)[name] = value
        self.file.write_text(json.dumps(tree))

    async def reload(self, values: dict[str, Any] | None = None) -> Outcome:
        if values:
            self._write(values)
        return await reload(self.engine, self)

    @asynccontextmanager
    async def started(self, name: str) -> AsyncIterator[Any]:
        with trio.fail_after(DEADLINE):
            async with trio.open_nursery() as nursery:
                await self.parts["configuration"].initialize(nursery)
                await self.parts[name].initialize(nursery)
                yield self.parts[name]
                await self.parts[name].shutdown()
                nursery.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def log_level_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(early, "set_level", lambda level: None)


# --- Every key --------------------------------------------------------------------------------


def another(value: Any, shape: ValueType) -> Any:
    if shape.item is not None:
        item = another(None, shape.item)
        return {"cache": item} if shape.base == "map" else (*(value or ()), item)
    if shape.base == "choice":
        return next(choice for choice in shape.choices if choice != value)
    if shape.base == "bool":
        return not value
    return f"{value}-other" if shape.base == "str" else (value or 0) + 1


def replaced(section: Any, path: tuple[str, ...], value: Any) -> Any:
    inner = replaced(getattr(section, path[0]), path[1:], value) if path[1:] else value
    return section.model_copy(update={path[0]: inner})


def held_by(components: list[object], key: ConfigKey) -> list[Any]:
    """The value of *key* in each section of settings that one of *components* keeps."""
    depths = {type(reduce(getattr, key.path[:n], DEFAULTS)): n for n in range(len(key.path))}
    return [
        reduce(getattr, key.path[depths[type(held)] :], held)
        for component in components
        for held in vars(component).values()
        if type(held) in depths
    ]


@pytest.mark.slow
async def test_every_key_is_in_force_as_reported_alone_and_beside_a_reloadable_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    # Alerts are off, and the keyring takes any key: the values here need not lead anywhere.
    node = Node(tmp_path, {"monitoring.alerts.enabled": False})
    caplog.set_level(logging.CRITICAL, "novacron.node")
    security = node.parts["security"]
    monkeypatch.setattr(security.keyring, "switch_master_key", mock.Mock())
    monkeypatch.setattr(security.keyring, "is_rotation_pending", lambda: False)
    monkeypatch.setattr(security, "record", mock.AsyncMock())

    async def change(*keys: ConfigKey) -> None:
        before = node.running
        values = {key: another(before.value(key.name), key.shape) for key in keys}
        # Not validated, so that a key needs no value by hand that suits its pattern and other keys.
        settings = before.settings
        for key, value in values.items():
            settings = replaced(settings, key.path, value)

        async def reread() -> LoadedConfiguration:
            return before._replace(settings=settings, digest=digest_of(settings))

        node.parts["configuration"].reread = reread
        outcome = await node.reload()
        assert not outcome.failed, outcome
        assert set(outcome.applied) == {key.name for key in keys if key.reloadable}
        assert set(outcome.refused) == {key.name for key in keys if not key.reloadable}
        for key, value in values.items():
            expected = value if key.reloadable else before.value(key.name)
            assert node.running.explain(key.name).reloadable == (key.name in outcome.applied)
            assert node.running.value(key.name) == expected, key.name
            assert reduce(dict.get, key.path, node.known_good) == as_plain(expected), key.name
            assert any(key.name in one for one in node.view.warnings()) != key.reloadable, key.name
            if key.path[:2] == ("boot", "health"):
                assert getattr(node.engine.monitor.options, key.path[2]) == expected
                continue
            holders = [
                one
                for one in node.parts.values()
                if not key.reloadable or key.name in getattr(one, "reloadable_keys", ())
            ]
            held = held_by(holders, key)
            assert held == [expected] * len(held), key.name
            assert held or not key.reloadable, f"no component takes {key.name}"

    for key in KEYS.values():
        await change(key)
        others = [KEYS[name] for name in RELOADABLE if name != key.name]
        # A component is handed its whole section, so a neighbour is what could carry a key along.
        await change(key, next((one for one in others if one.path[0] == key.path[0]), others[0]))


def test_components_declare_the_keys_and_files_that_the_schema_promises() -> None:
    reloadable = [one for one in component_classes() if issubclass(one, ReloadableComponent)]
    taken = [key for one in reloadable for key in one.reloadable_keys]
    assert sorted(taken) == sorted(key for key in RELOADABLE if not key.startswith("boot.health."))

    paths = {
        name
        for name, key in KEYS.items()
        if (key.shape.item or key.shape).kind in ("path", "reference")
    }
    assert paths == ON_CHANGE.keys(), "say in config/named_files.py what a changed file does"
    compared = {key for one in reloadable for key in one.file_keys}
    with_the_certificate = {
        "security.ca_certificate",
        "security.private_key",
        "api.certificate_key",
    }
    assert compared | with_the_certificate == {
        key for key, effect in ON_CHANGE.items() if effect in (OnChange.REREAD, OnChange.RESTART)
    }


async def test_status_and_health_name_a_refused_key_until_the_file_is_put_back(
    tmp_path: Path,
) -> None:
    node = Node(tmp_path, {"vm.pools": {"fast": "/srv/fast"}})
    configuration = node.parts["configuration"]
    outcome = await node.reload({"vm.pools": {"slow": "/srv/slow"}, "api.rate_burst": 7})
    assert (outcome.applied, outcome.refused) == (["api.rate_burst"], ["vm.pools"])
    assert str(node.running.source("vm.pools.slow")) == "default"
    assert str(node.file) in str(node.running.source("vm.pools.fast"))
    assert "vm.pools" in (await configuration.health_check(HealthDepth.DEEP)).message

    assert await node.reload({"vm.pools": {"fast": "/srv/fast"}}) == Outcome([], [], [])
    assert node.view.warnings() == ()
    assert (await configuration.health_check(HealthDepth.DEEP)).message == ""


async def test_a_name_that_the_next_boot_would_refuse_changes_nothing(tmp_path: Path) -> None:
    node = Node(tmp_path)
    outcome = await node.reload({"boot.criticality": {"cach": "warning"}, "api.rate_burst": 7})
    assert "boot.criticality.cach" in str(outcome.problem)
    assert node.running.value("api.rate_burst") != 7


# --- Components that fail, or start later -----------------------------------------------------


async def test_a_component_that_fails_half_way_returns_to_its_settings(tmp_path: Path) -> None:
    node = Node(tmp_path, {"api.rate_burst": 5})
    api = node.parts["api"]
    with mock.patch.object(api._buckets, "set_limits", side_effect=[RuntimeError("broken"), None]):
        outcome = await node.reload({"api.rate_burst": 7, "system.log_level": "debug"})
    assert outcome == Outcome(["system.log_level"], [], ["api"], None, {"api.rate_burst": "broken"})
    assert api._settings.rate_burst == node.running.value("api.rate_burst") == 5
    assert node.known_good["api"]["rate_burst"] == 5
    assert "api.rate_burst" in node.view.warnings()[0]

    assert (await node.reload()).applied == ["api.rate_burst"]
    assert (api._buckets.burst, node.view.warnings()) == (7, ())


async def test_a_limit_reaches_the_fallback_and_a_restoration_under_way(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path)
    dwcp, engine = node.parts["dwcp"], mock.Mock()

    async def open_engine(service: TransportService, nursery: trio.Nursery, threads: int) -> None:
        assert (await node.reload({"dwcp.amst.limit_bps": 7})).applied == ["dwcp.amst.limit_bps"]
        assert links.node_limit.bucket.rate == 7
        service._engine = engine

    monkeypatch.setattr(TransportService, "open_engine", open_engine)
    monkeypatch.setattr(dwcp, "_start_transport_service", mock.AsyncMock())
    async with trio.open_nursery() as nursery:
        await dwcp.initialize_fallback(nursery)
        dwcp._fallback._nursery = nursery
        links = await dwcp._fallback._load_v1()
        await dwcp.initialize(nursery)
    engine.set_rate_limit.assert_called_with(7)


# --- Files that keys name ---------------------------------------------------------------------


def write_rules(path: Path, **expressions: str) -> None:
    rules = [{"alert": name, "expr": text} for name, text in expressions.items()]
    path.write_text(json.dumps({"groups": [{"name": "ours", "rules": rules}]}))


def ours(entries: list[dict[str, Any]]) -> dict[str, Any]:
    return {one["name"]: one for one in entries if not one["name"].startswith("NovaCron")}


async def test_rule_files_are_reread_and_a_new_fault_keeps_the_rules_in_force(
    tmp_path: Path,
) -> None:
    file = tmp_path / "rules.yaml"
    write_rules(file, Stays="up == 1", Goes="up == 1", Faulty="up ==")
    node = Node(tmp_path, {RULE_FILES: [str(file)]})
    async with node.started("monitoring") as monitoring:
        alerting = await monitoring.alerting()
        before = ours((await alerting.view())["alerts"])
        assert before.keys() == {"Stays", "Goes"}
        assert "Faulty" in node.view.warnings()[0]
        file.write_text(f"{file.read_text()}\n# A comment.\n")
        assert await node.reload() == Outcome([], [], [])

        write_rules(file, Stays="up == 1", Comes="up == 1")
        assert await node.reload() == Outcome([RULE_FILES], [], [])
        assert ours(alerting.rules()["rules"]).keys() == {"Stays", "Comes"}
        assert node.view.warnings() == ()
        while (after := ours((await alerting.view())["alerts"])).keys() != {"Stays", "Comes"}:
            await trio.sleep(0.01)
        assert after["Stays"]["since"] == before["Stays"]["since"]

        write_rules(file, Stays="up == 1", Comes="up == 1", Ignored="up == 1")
        outcome = await node.reload({"monitoring.alerts.ignore": ["Ignored"]})
        assert outcome.applied == ["monitoring.alerts.ignore", RULE_FILES]

        file.write_text("groups: [")
        outcome = await node.reload()
        assert (outcome.applied, outcome.failed) == ([], ["monitoring"])
        assert str(file) in outcome.errors[RULE_FILES]
        assert (await node.reload({RULE_FILES: [str(tmp_path / "missing")]})).failed
        assert node.running.value(RULE_FILES) == (str(file),)
        assert ours(alerting.rules()["rules"]).keys() == {"Stays", "Comes"}


async def test_monitoring_that_starts_later_has_the_rules_of_the_last_reload(
    tmp_path: Path,
) -> None:
    file = tmp_path / "rules.yaml"
    write_rules(file, AtBoot="up == 0")
    node = Node(tmp_path, {RULE_FILES: [str(file)]})
    node.view.started_at -= 60
    write_rules(file, Reloaded="up == 0")
    assert (await node.reload()).applied == [RULE_FILES]
    write_rules(file, NotReloaded="up == 0")
    async with node.started("monitoring") as monitoring:
        assert ours((await monitoring.alerting()).rules()["rules"]).keys() == {"Reloaded"}


async def test_a_master_key_is_in_force_only_if_it_opens_the_keyring(tmp_path: Path) -> None:
    key, file = "security.master_key", tmp_path / "master.key"
    write_private(file, b"A" * 43 + b"=")
    node = Node(tmp_path)
    async with node.started("security") as security:
        await trio.to_thread.run_sync(security.keyring.rotate_master)
        assert await node.reload() == Outcome([], [], []), "that file is the node's own"

        outcome = await node.reload({key: f"file:{file}"})
        assert (outcome.applied, outcome.failed, [*outcome.errors]) == ([], ["security"], [key])
        assert node.known_good["security"]["master_key"] == security._settings.master_key == "file:"

        await trio.to_thread.run_sync(security.keyring.rotate_master, f"file:{file}")
        assert await node.reload() == Outcome([key], [], [])
        assert not security.keyring.is_rotation_pending()

        file.unlink()
        write_private(file, b"B" * 42 + b"A=\n")
        assert [*(await node.reload()).errors] == [key]


async def test_certificates_from_outside_are_reread_at_once(tmp_path: Path) -> None:
    authority = OutsideAuthority()
    ca, certificate, key = (tmp_path / name for name in ("ca.pem", "node.pem", "node.key"))

    def renew() -> str:
        issued, private_key = authority.issue([f"urn:novacron:node:{IdentityStandIn.node_id}"])
        certificate.write_bytes(pem(issued))
        key.unlink(missing_ok=True)
        write_private(key, key_pem(private_key))
        return f"{issued.serial_number:x}"

    ca.write_bytes(pem(authority.certificate))
    renew()
    files = {
        "ca_certificate": str(ca),
        "certificate": str(certificate),
        "private_key": f"file:{key}",
    }
    node = Node(tmp_path, {f"security.{name}": value for name, value in files.items()})
    async with node.started("security") as security:
        assert await node.reload() == Outcome([], [], [])
        serial = renew()
        assert (await node.reload()).applied == ["security.certificate"]
        ca.write_bytes(pem(authority.certificate, OutsideAuthority("next").certificate))
        assert (await node.reload()).applied == ["security.ca_certificate"]
        certificate.write_text("cut short")
        assert [*(await node.reload()).errors] == ["security.certificate"]
        assert security.certificates.material.serial == serial


async def test_a_changed_dictionary_needs_a_restart_and_no_restoration_reads_it(
    tmp_path: Path,
) -> None:
    file, content = tmp_path / "own.zdict", next(shipped_paths()).read_bytes()[HEADER.size :]
    file.write_bytes(serialize_dictionary(retrained_id(content), content))
    node = Node(tmp_path, {"dwcp.hde.dictionary": str(file)})
    dwcp = node.parts["dwcp"]
    dwcp._create_transport_service()._codec.load()
    assert await node.reload() == Outcome([], [], [])

    other = content[:-1] + bytes([content[-1] ^ 1])
    file.write_bytes(serialize_dictionary(retrained_id(other), other))
    assert (await node.reload()).refused == ["dwcp.hde.dictionary"]
    restored = dwcp._create_transport_service()._codec
    restored.load()
    assert [one.content for one in restored.dictionaries if one.is_operator_trained] == [content]
