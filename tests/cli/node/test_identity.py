"""``novacron identity``."""

from __future__ import annotations

from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from novacron.database.sqlite.connection import open_reader
from novacron.database.sqlite.schema import initialize, read_state
from novacron.environment.identity import decode_identity
from novacron.units import NodeId
from tests.cli.booted import Booted
from tests.listing import copy_data_directory
from tests.security.stand_ins import NODE_ID, OTHER_ID, make_security


@pytest.fixture
def copy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Booted:
    """What ``cp -a`` makes of a node that has transfers under way."""
    original = Booted(tmp_path / "node", capsys)
    original.directory.database.mkdir()
    (original.directory.database / "novacron.db").touch()
    initialize(original.directory.database / "novacron.db", NodeId(NODE_ID))
    (original.directory.root / "dwcp" / "outgoing").mkdir(parents=True)
    copy_data_directory(original.directory.root, tmp_path / "copy")
    original.directory = DataDirectory(tmp_path / "copy")
    return original


def owner(data: DataDirectory) -> str | None:
    path = data.database / "novacron.db"
    raw = open_reader(path)
    try:
        return read_state(raw, path).node_id
    finally:
        raw.close()


def test_a_copy_becomes_a_node_of_its_own_that_boots(copy: Booted) -> None:
    data = copy.directory
    done = copy.json("identity", "new")
    assert done["before"] == NODE_ID
    assert done["node_id"] != NODE_ID
    assert decode_identity(data.identity.read_bytes()) == owner(data) == done["node_id"]
    # The transfers are the original's to go on with, and so is its certificate.
    assert not (data.root / "dwcp").exists()
    assert [Path(path).name.partition(".")[0] for path in done["set_aside"]] == ["pki", "dwcp"]
    security, _ = make_security(data.root, done["node_id"])
    security._open(done["node_id"])
    assert security.certificates.material.node_id == done["node_id"]


def test_the_configured_id_is_taken_unless_it_is_the_original_s(
    copy: Booted, error_codes: list[str]
) -> None:
    told = copy.run("identity", "new", "--set", f"system.node_id={NODE_ID}", fails=1)
    assert f"specifies node {NODE_ID}" in told
    assert error_codes[-1] == "trust.lived"
    assert owner(copy.directory) == NODE_ID
    said = copy.run("identity", "new", "--set", f"system.node_id={OTHER_ID}")
    assert f"id is now {OTHER_ID}" in said
    assert owner(copy.directory) == OTHER_ID
