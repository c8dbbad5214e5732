"""The shortcut to a node gives what the full loader gives, for valid and for invalid inputs."""

from __future__ import annotations

import argparse
import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from novacron.config import cluster_settings, data_directory_for, load, loading
from novacron.config.errors import ConfigInvalidError, ConfigUnreadableError
from novacron.config.options import find_data_directory, load_for_command, node_settings
from novacron.config.paths import default_data_dir
from novacron.config.shortcut import NodeSettings
from novacron.data_directory import DataDirectory
from novacron.files.sealed import write_sealed
from tests.config.test_options import parse

EXTERNAL_CA = "security: {ca_certificate: $HOME/ca.pem, certificate: /c, private_key: 'file:/k'}\n"


@pytest.fixture(autouse=True)
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> DataDirectory:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    found = DataDirectory(tmp_path / "nöde")
    found.run.mkdir(parents=True)
    return found


def boot(data: DataDirectory, files: Sequence[Path] = (), **values: str) -> None:
    """Leave in *data* what a node does that runs with *files* and *values*."""
    loaded = load(files, {"system.data_dir": str(data.root), **values}, {})
    data.boot.mkdir()
    data.lock.write_text(json.dumps({"pid": os.getpid(), "boot_id": "b"}))
    write_sealed(data.boot / "checkpoint.json", {"boot_id": "b", "configuration": loaded.as_dict()})
    (data.run / "node.json").write_text(json.dumps({"configuration_files": loaded.file_digests}))


def by_schema(args: argparse.Namespace) -> NodeSettings:
    settings = load_for_command(args).settings
    return NodeSettings(
        data_directory_for(settings), settings.api.tls, settings.security.ca_certificate
    )


@contextmanager
def without_schema() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(loading, "load")
        yield


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("joined", [False, True])
@pytest.mark.parametrize(
    "texts",
    [
        ["system: {data_dir: ~/nöde}"],
        ["system:\r\n\N{NO-BREAK SPACE} data_dir: nöde\r\napi:\r\n", "# nothing"],
        ["system: {data_dir: $HOME/nöde}\napi: {tls: off}", "api: {port: 1}"],
        ["system: {data_dir: /else}\napi: {tls: off}", "system: {data_dir: nöde}\napi: {tls: on}"],
        ['system: {"data\\x5fdir": nöde}\napi: {tls: false}\n' + EXTERNAL_CA],
    ],
)
def test_files_that_the_node_booted_with_need_no_schema(
    data: DataDirectory, tmp_path: Path, texts: list[str], encoding: str, joined: bool
) -> None:
    files = [tmp_path / f"{number}.yaml" for number in range(len(texts))]
    for file, text in zip(files, texts, strict=True):
        file.write_bytes(text.encode(encoding))
    if joined:
        data.cluster_settings.write_bytes(cluster_settings.encode({"api.tls": "on"}))
    boot(data, files)
    args = parse(*(f"--config={file.name}" for file in files))
    with without_schema():
        found = node_settings(args)
        assert find_data_directory(args, os.environ) == data.root
    assert found == by_schema(args)


@pytest.mark.parametrize("value", ["nöde", "~/nöde", " '$HOME/nöde' "])
@pytest.mark.parametrize("way", ["--data-dir", "NOVACRON_DATA_DIR", "NOVACRON_SYSTEM__DATA_DIR"])
def test_the_running_nodes_copy_needs_no_schema(
    data: DataDirectory, monkeypatch: pytest.MonkeyPatch, way: str, value: str
) -> None:
    boot(data, **{"api.tls": "on"})
    monkeypatch.setenv(*(("NOVACRON_DATA_DIR", "/else") if way == "--data-dir" else (way, value)))
    args = parse(way, value) if way == "--data-dir" else parse()
    with without_schema():
        found = node_settings(args)
    assert found == by_schema(args) == (data, "on", None)


def test_the_default_file_leads_to_the_running_node(data: DataDirectory, tmp_path: Path) -> None:
    file = tmp_path / "novacron" / "novacron.yaml"
    file.parent.mkdir()
    file.write_text("system: {data_dir: ~/nöde}\n" + EXTERNAL_CA)
    boot(data, [file], **{"api.tls": "off"})
    with without_schema():
        found = node_settings(parse())
    assert found == by_schema(parse()) == (data, "off", str(tmp_path / "ca.pem"))


def test_the_defaults_are_those_of_the_schema(data: DataDirectory) -> None:
    args = parse("--data-dir", str(data.root))
    with without_schema():
        found = node_settings(args)
        assert find_data_directory(parse(), {}) == Path(default_data_dir())
    assert found == by_schema(args)


@pytest.mark.parametrize(
    ("options", "variables", "text"),
    [
        (["--set", "api.tls=yes"], {}, ""),
        ([], {"NOVACRON_API__TLS": "1"}, ""),
        ([], {"NOVACRON_DATA_DIR": "nöde", "NOVACRON_SYSTEM__DATA_DIR": "nöde"}, "api: {tls: on}"),
        ([], {}, "api: {tls: ' ON'}"),
    ],
)
def test_other_inputs_go_to_the_full_loader(
    data: DataDirectory,
    monkeypatch: pytest.MonkeyPatch,
    options: list[str],
    variables: dict[str, str],
    text: str,
) -> None:
    file = Path("node.yaml")
    file.write_text("system: {data_dir: nöde}\n" + text)
    boot(data, [file])
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert node_settings(parse("-c", "node.yaml", *options)) == (data, "on", None)


@pytest.mark.parametrize("mistake", ["api: {prot: 1}", "api: {port: -1}", "api: 3", "api: {"])
def test_a_file_that_became_invalid_is_reported(data: DataDirectory, mistake: str) -> None:
    file = Path("node.yaml")
    file.write_text("system: {data_dir: nöde}\n")
    boot(data, [file])
    file.write_text(file.read_text() + mistake)
    with pytest.raises(ConfigInvalidError):
        node_settings(parse("-c", "node.yaml"))
    assert find_data_directory(parse("-c", "node.yaml"), {}) == Path(default_data_dir())


def test_other_mistakes_are_reported(data: DataDirectory) -> None:
    with pytest.raises(ConfigUnreadableError):
        node_settings(parse("-c", "missing.yaml"))
    with pytest.raises(ConfigInvalidError):
        node_settings(parse("--data-dir", "nöde", "--log-level", "loud"))
    data.cluster_settings.write_bytes(cluster_settings.encode({"security.ca_certificate": "/ca"}))
    with pytest.raises(ConfigInvalidError):
        node_settings(parse("--data-dir", "nöde"))


def test_a_pipe_in_place_of_the_run_file_blocks_nothing(data: DataDirectory) -> None:
    Path("node.yaml").write_text("system: {data_dir: nöde}\n")
    os.mkfifo(data.run / "node.json")
    assert find_data_directory(parse("-c", "node.yaml"), {}) == data.root
