"""Data directories of nodes that have booted, and pairs of nodes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.node_process import boot_once
from tests.integration.two_nodes import Pair, for_one_test, start_both, two_nodes
from tests.listing import copy_data_directory


@pytest.fixture(scope="session")
def booted(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of a node that booted and stopped; to be copied, not changed."""
    data = tmp_path_factory.mktemp("booted") / "data"
    assert boot_once(data).process.returncode == 0
    return data


@pytest.fixture
def data(booted: Path, tmp_path: Path) -> Path:
    copy_data_directory(booted, tmp_path / "data")
    return tmp_path / "data"


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[Pair]:
    """Two nodes that are not started yet."""
    with two_nodes(tmp_path) as nodes:
        yield nodes


@pytest.fixture(scope="package")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with two_nodes(tmp_path_factory.mktemp("running")) as nodes:
        start_both(*nodes)
        yield nodes


@pytest.fixture
def nodes(running: Pair) -> Iterator[Pair]:
    """Two nodes that run, and go on to run for other tests: they know of the transfers of those, and
    of their files nothing is left. Whoever kills one has a pair of his own, :func:`stopped`."""
    with for_one_test(running):
        yield running
