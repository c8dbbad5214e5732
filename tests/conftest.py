"""What every test shares: isolation from the caller's environment, and a look for leaks."""

from __future__ import annotations

import gc
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers
from trio._core import _thread_cache
from trio.testing import MockClock

from novacron.data_directory import DataDirectory
from novacron.log import redaction
from novacron.pacing import cluster_size, timeouts
from novacron.security.access.policy import RULES, Rule
from tests.ceph import Ceph, ceph_cluster
from tests.leaks import leak_check
from tests.prerequisites import tmpfs
from tests.tasks.typed_results import results_checked
from tests.trio_threads import drop_threads_of_other_networks

# They boot hosts, and run only where they are named: `make test-host`.
collect_ignore = ["host"]

# A test reads only the environment it sets itself. Done at import, because a test's own
# subprocesses and session fixtures inherit what is here.
for _name in os.environ.keys() - {cluster_size.VARIABLE, timeouts.VARIABLE}:
    if _name.startswith("NOVACRON_") or _name in {
        "NOTIFY_SOCKET",
        "WATCHDOG_USEC",
        "WATCHDOG_PID",
        "CREDENTIALS_DIRECTORY",
        "INVOCATION_ID",
    }:
        del os.environ[_name]
# No test may reach the cluster that the developer has chosen with `novacron context use`.
os.environ["NOVACRON_CONTEXT"] = "local"
os.environ.pop("NOVACRON_PROJECT", None)

# For a whole test: many times what any takes, also where others share the machine.
os.environ.setdefault("PYTEST_TIMEOUT", f"{timeouts.hang_timeout(300):g}")

# A shell that starts the tests in the background ignores SIGINT, and so would every process they
# start, unless it is caught here: then the children begin with the default again.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Linux shares the CPU between sessions, and each QEMU has its own. In one session, all workers with
# their nodes would get as much as one busy guest. Not at a terminal, where Ctrl-C must reach them.
if "PYTEST_XDIST_WORKER" in os.environ and os.environ.get("CI") and os.getpgrp() != os.getpid():
    os.setsid()

# No deadline: two cores shared by two workers make any single example slow now and then.
settings.register_profile("developer", deadline=None)
settings.register_profile("gate", deadline=None, derandomize=True, database=None, print_blob=True)
settings.load_profile("gate" if os.environ.get("CI") else "developer")
# Hypothesis would parse every imported module of the checkout for constants to try. That costs each
# worker seconds, and makes a seeded test depend on which other tests were collected with it.
patch.object(providers, "is_local_module_file", lambda path: False).start()

# With the default of 700 much of a test's time goes into looks for garbage that find none.
gc.set_threshold(50_000)

# The programs that tests start order their sets at random, as they do in production.
os.environ.pop("PYTHONHASHSEED", None)


def pytest_configure(config: pytest.Config) -> None:
    # As a plugin, since the hooks of this file are not called for the session's fixtures.
    config.pluginmanager.import_plugin("tests.sqlite_leaks")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes() -> None:
    """Give the workers a fixed order of sets of strings, which a simulation needs to replay."""
    os.environ["PYTHONHASHSEED"] = "0"


def pytest_collection_finish() -> None:
    """What was imported and collected stays to the end: no look for garbage need go through it.

    Each of the hundreds that :mod:`tests.leaks` asks for would take a good part of a second.
    """
    gc.collect()
    gc.freeze()


_without_reserves: set[Path] = set()


@pytest.fixture(scope="module", autouse=True)
def _disk_reserves_removed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """pytest keeps the data directories, and a node with the default settings allocates 256 MiB."""
    yield
    for top in set(tmp_path_factory.getbasetemp().iterdir()) - _without_reserves:
        _without_reserves.add(top)
        if not top.is_symlink():
            _remove_disk_reserves(top)


def _remove_disk_reserves(top: Path) -> None:
    for directory, children, files in os.walk(top):
        if "identity.json" in files:
            shutil.rmtree(DataDirectory(Path(directory)).reserve, ignore_errors=True)
            children.clear()


@pytest.fixture(autouse=True)
def _secrets_as_before() -> Iterator[None]:
    """What a test registers as a secret is masked for the rest of the process: not in other tests.

    Any read of a secret's file registers it, so a test of files that say "second" would otherwise
    mask that word wherever a later test on the same worker logs it.
    """
    before = dict(redaction._forms)
    yield
    if redaction._forms != before:
        redaction._forms.clear()
        redaction._forms.update(before)
        redaction._sort_secrets_longest_first()


@pytest.fixture(autouse=True)
def _results_as_declared() -> Iterator[None]:
    """Each task that a test completes in this process must give the result that the API promises."""
    with results_checked():
        yield


@pytest.fixture(scope="session")
def new_data_directory(
    tmp_path_factory: pytest.TempPathFactory,
) -> Callable[[], DataDirectory]:
    """Makes a new, empty data directory at each call, with the mode a node gives its own."""

    def make() -> DataDirectory:
        root = tmp_path_factory.mktemp("data")
        root.chmod(0o700)
        return DataDirectory(root)

    return make


@pytest.fixture
def data_directory(new_data_directory: Callable[[], DataDirectory]) -> DataDirectory:
    return new_data_directory()


@pytest.fixture
def peer_methods(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Lets nodes ask each other for methods that are only a test's."""

    def allow(*methods: str) -> None:
        for method in methods:
            monkeypatch.setitem(RULES, method, Rule(None, node=True))

    return allow


@pytest.fixture
def steered_clock() -> MockClock:
    """Trio's clock, at the real pace until :func:`tests.clocks.slowed` changes it."""
    return MockClock(rate=1)


@pytest.fixture(autouse=True)
def _trio_threads_in_this_network() -> None:
    drop_threads_of_other_networks()


@pytest.fixture
def own_trio_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """For a test that runs Trio in another network namespace, and needs its worker threads there."""
    monkeypatch.setattr(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache())


@pytest.fixture
def no_leaks() -> Iterator[None]:
    """Fails the test if it leaves a thread, a descriptor or a child process behind."""
    with leak_check():
        yield


@pytest.fixture(scope="session")
def repository() -> Path:
    """The checkout the tests run from."""
    return Path(__file__).resolve().parent.parent


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of one mebibyte."""
    with tmpfs(tmp_path / "disk", "1m") as disk:
        yield disk


@pytest.fixture(scope="module")
def ceph() -> Iterator[Ceph]:
    with ceph_cluster() as cluster:
        yield cluster
