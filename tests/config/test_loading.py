"""Layers, precedence and provenance."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from novacron.config import Override, data_directory_for, keys, load, restore
from novacron.config.errors import ConfigInvalidError
from novacron.config.schema import Settings
from tests.waiting import DEADLINE


def test_without_anything_the_defaults_are_loaded() -> None:
    loaded = load(environ={})
    assert loaded.settings == Settings()
    assert not loaded.files
    assert str(loaded.source("api.port")) == "default"


def test_defaults_are_valid() -> None:
    # They are constructed without validation, so this is the validation.
    values = json.dumps(load(environ={}).as_dict())
    assert Settings.model_validate_json(values) == Settings.model_construct()


def test_loading_defaults_imports_nothing_that_only_files_and_mistakes_need() -> None:
    program = (
        "import sys, novacron.config\n"
        "novacron.config.load(environ={})\n"
        "heavy = ['yaml', 'difflib', 'argparse', 'trio', 'novacron.config.layers',\n"
        "    'novacron.config.component', 'novacron.config.validation']\n"
        "print([name for name in heavy if name in sys.modules])\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=True,
    )
    assert done.stdout.strip() == "[]"


def test_a_json_file_needs_no_yaml_library(tmp_path: Path) -> None:
    file = tmp_path / "node.json"
    file.write_text('{"api": {"port": 1}}')
    program = (
        "import sys, novacron.config\n"
        "print(novacron.config.load([sys.argv[1]], environ={}).settings.api.port)\n"
        "print('yaml' in sys.modules)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(file)],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=True,
    )
    assert done.stdout.split() == ["1", "False"]


def test_each_layer_wins_over_the_one_below(tmp_path: Path) -> None:
    first, second = tmp_path / "first.yaml", tmp_path / "second.json"
    first.write_text("dwcp: {mode: datacenter}\nnetwork:\n  ping_interval: 2\n  port: 1\n")
    second.write_text('{"network": {"port": 2, "connect_timeout": 3}}')
    environ = {"NOVACRON_NETWORK__CONNECT_TIMEOUT": "4", "NOVACRON_NETWORK__IDLE_TIMEOUT": "50"}
    loaded = load([first, second], {"network.idle_timeout": "60"}, environ)
    network = loaded.settings.network
    assert network.handshake_timeout == 5.0
    assert str(loaded.source("network.handshake_timeout")) == "profile datacenter (dwcp.mode)"
    assert network.ping_interval == 2
    assert str(loaded.source("network.ping_interval")) == f"{first}:3"
    assert network.port == 2
    assert str(loaded.source("network.port")) == f"{second}:1"
    assert network.connect_timeout == 4
    assert str(loaded.source("network.connect_timeout")) == "NOVACRON_NETWORK__CONNECT_TIMEOUT"
    assert network.idle_timeout == 60
    assert str(loaded.source("network.idle_timeout")) == "--set"
    assert network.max_frame_bytes == Settings().network.max_frame_bytes


def test_the_profile_follows_the_mode_from_whichever_layer_sets_it() -> None:
    for loaded in (
        load(overrides={"dwcp.mode": "internet"}, environ={"NOVACRON_DWCP_MODE": "datacenter"}),
        load(environ={"NOVACRON_DWCP_MODE": "internet"}),
        load(environ={"NOVACRON_DWCP__MODE": "internet"}),
    ):
        assert loaded.settings.network.ping_interval == 15.0


def test_maps_merge_by_name_across_layers(tmp_path: Path) -> None:
    file = tmp_path / "node.yaml"
    file.write_text("boot:\n  criticality:\n    cache: critical\n    api: warning\n")
    loaded = load([file], environ={"NOVACRON_BOOT__CRITICALITY__CACHE": "degraded"})
    assert loaded.settings.boot.criticality == {"cache": "degraded", "api": "warning"}
    assert str(loaded.source("boot.criticality.api")) == f"{file}:4"
    assert str(loaded.source("boot.criticality")) == "NOVACRON_BOOT__CRITICALITY__CACHE"


@pytest.mark.parametrize("text", ["a:1,b:2", " a:1 , b:2 ", '["a:1", "b:2"]'])
def test_a_list_in_a_variable_is_json_or_comma_separated(text: str) -> None:
    assert load(environ={"NOVACRON_NETWORK__SEEDS": text}).settings.network.seeds == ("a:1", "b:2")


@pytest.mark.parametrize(
    "text", ["cache=warning,api=degraded", '{"cache":"warning","api":"degraded"}']
)
def test_a_map_in_a_variable_is_json_or_pairs(text: str) -> None:
    loaded = load(environ={"NOVACRON_BOOT__CRITICALITY": text})
    assert loaded.settings.boot.criticality == {"cache": "warning", "api": "degraded"}


@pytest.mark.parametrize(
    ("variable", "key", "text"),
    [
        ("NOVACRON_NODE_ID", "system.node_id", "6a0d6b5c-0000-4000-8000-000000000001"),
        ("NOVACRON_DATA_DIR", "system.data_dir", "somewhere"),
        ("NOVACRON_LOG_LEVEL", "system.log_level", "debug"),
        ("NOVACRON_DWCP_MODE", "dwcp.mode", "hybrid"),
        ("NOVACRON_LISTEN_ADDRESS", "network.listen_address", "192.0.2.1"),
    ],
)
def test_the_five_short_names_set_their_keys(variable: str, key: str, text: str) -> None:
    loaded = load(environ={variable: text})
    assert loaded.value(key) == text
    assert str(loaded.source(key)) == variable


def test_two_variables_that_disagree_about_a_key_are_refused() -> None:
    environ = {"NOVACRON_LOG_LEVEL": "debug", "NOVACRON_SYSTEM__LOG_LEVEL": "error"}
    with pytest.raises(ConfigInvalidError, match="differs from NOVACRON_LOG_LEVEL"):
        load(environ=environ)
    environ["NOVACRON_LOG_LEVEL"] = "error"
    assert load(environ=environ).settings.system.log_level == "error"


def test_other_variables_are_none_of_its_business() -> None:
    assert load(environ={"PATH": "x", "NOVACRONX": "y"}) == load(environ={})


def test_a_later_flag_wins_and_is_named() -> None:
    loaded = load(
        overrides=[Override("api.port", "1", "--set api.port"), Override("api.port", 2, "--port")],
        environ={},
    )
    assert loaded.settings.api.port == 2
    assert str(loaded.source("api.port")) == "--port"


def test_equal_values_have_equal_digests_however_they_were_set(tmp_path: Path) -> None:
    file = tmp_path / "node.yaml"
    file.write_text("api:\n  port: 1\n")
    digests = {
        load([file], environ={}).digest,
        load(environ={"NOVACRON_API__PORT": "1"}).digest,
        load(overrides={"api.port": 1}, environ={}).digest,
    }
    assert len(digests) == 1
    assert digests != {load(environ={}).digest}


def test_an_empty_file_is_a_file_that_sets_nothing(tmp_path: Path) -> None:
    for name, text in (
        ("a.yaml", ""),
        ("b.yaml", "# nothing\n"),
        ("c.json", " \n"),
        ("d.yml", "api:\n"),
    ):
        file = tmp_path / name
        file.write_text(text)
        loaded = load([file], environ={})
        assert loaded.files == (file,)
        assert loaded.settings == Settings()


def test_a_copy_restores_the_same_configuration() -> None:
    loaded = load(
        overrides={"network.seeds": "a:1,b:2", "boot.criticality.cache": "critical"},
        environ={"NOVACRON_DWCP_MODE": "internet"},
    )
    again = restore(loaded.as_dict())
    assert again.settings == loaded.settings
    assert again.digest == loaded.digest
    assert str(again.source("network.seeds")) == "last known good configuration"


def test_an_override_wins_over_a_restored_copy() -> None:
    again = restore(load(environ={}).as_dict(), {"api.port": "9"})
    assert again.settings.api.port == 9


def test_a_damaged_copy_is_refused() -> None:
    copy = load(environ={}).as_dict()
    copy["api"]["port"] = "x"
    with pytest.raises(ConfigInvalidError, match=r"api\.port"):
        restore(copy)


def test_a_copy_of_another_release_is_restored_without_the_keys_that_only_it_has() -> None:
    loaded = load(overrides={"api.port": "9"}, environ={})
    copy = loaded.as_dict()
    copy["api"]["gone"] = copy["gone"] = {"a": 1}
    again = restore(copy)
    assert again.settings == loaded.settings
    assert {warning.key for warning in again.warnings} == {"api.gone", "gone"}


def test_a_retired_key_is_reported_and_ignored_in_every_layer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(keys.RETIRED, "api.old_port", "api.port")
    monkeypatch.setitem(keys.RETIRED, "gone", "")
    file = tmp_path / "node.yaml"
    file.write_text("api: {old_port: 1, rate_burst: 3}\ngone: {a: 1}\n")
    loaded = load([file], {"api.old_port": "2"}, {"NOVACRON_API__OLD_PORT": "3"})
    assert loaded.settings.api.rate_burst == 3
    assert len(loaded.warnings) == 4
    assert "ignored" in loaded.warnings[0].message
    assert loaded.warnings[0].nearest == "api.port"


def test_the_data_directory_is_the_one_that_was_set(tmp_path: Path) -> None:
    settings = load(overrides={"system.data_dir": str(tmp_path)}, environ={}).settings
    assert data_directory_for(settings).root == tmp_path


def test_the_data_directory_of_root_and_of_a_user(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = load(environ={}).settings
    monkeypatch.setattr("os.geteuid", lambda: 0)
    assert data_directory_for(settings).root == Path("/var/lib/novacron")
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setenv("HOME", "/nowhere")
    monkeypatch.setenv("XDG_DATA_HOME", "")
    assert data_directory_for(settings).root == Path("/nowhere/.local/share/novacron")
    monkeypatch.setenv("XDG_DATA_HOME", "relative/is/ignored")
    assert data_directory_for(settings).root == Path("/nowhere/.local/share/novacron")
    monkeypatch.setenv("XDG_DATA_HOME", "/xdg")
    assert data_directory_for(settings).root == Path("/xdg/novacron")


def test_a_variable_that_a_reference_names_is_no_mistake() -> None:
    loaded = load(
        overrides={"security.master_key": "env:NOVACRON_MASTER_KEY"},
        environ={"NOVACRON_MASTER_KEY": "c2VjcmV0"},
    )
    assert loaded.settings.security.master_key == "env:NOVACRON_MASTER_KEY"
    assert "c2VjcmV0" not in repr(loaded)
    assert not loaded.warnings
    [warning] = load(environ={"NOVACRON_MASTER_KEY": "c2VjcmV0"}).warnings
    assert "c2VjcmV0" not in str(warning)


def test_a_variable_that_sets_no_key_is_a_warning_that_names_the_nearest() -> None:
    # What Kubernetes puts into every container beside a service called "novacron".
    loaded = load(environ={"NOVACRON_API__PROT": "1", "NOVACRON_SERVICE_HOST": "10.0.0.1"})
    assert loaded.settings == Settings()
    assert [warning.source.name for warning in loaded.warnings] == [
        "NOVACRON_API__PROT",
        "NOVACRON_SERVICE_HOST",
    ]
    assert loaded.warnings[0].nearest == "NOVACRON_API__PORT"


def test_the_arguments_that_the_systemd_unit_takes_are_no_mistake() -> None:
    loaded = load(environ={"NOVACRON_ARGS": "--config /etc/novacron/novacron.yaml"})
    assert not loaded.warnings
