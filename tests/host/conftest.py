"""Each test file has a site of its own, and its tests tell one story in their order."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.host import builds
from tests.host.hosts import Site


@pytest.fixture(scope="session")
def suite() -> str:
    """The Debian release of the hosts: HOST_SUITE, or this machine's."""
    if os.geteuid() != 0:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("booting a host needs root")
    return os.environ.get("HOST_SUITE") or builds.this_suite()


@pytest.fixture(scope="module")
def site(suite: str) -> Iterator[Site]:
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda build: build(suite), (builds.debian_root, builds.package)))
    with ExitStack() as cleanup:
        # Not /tmp: it may be in memory, and fail-over VMs need direct I/O.
        directory = tempfile.TemporaryDirectory(prefix="novacron-hosts-", dir="/var/tmp")
        yield Site(suite, Path(cleanup.enter_context(directory)), cleanup)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> pytest.TestReport:
    report = yield
    if report.failed and (site := getattr(item, "funcargs", {}).get("site")):
        for host in site.hosts:
            report.sections.append((f"journal of {host.name}", host.journal()))
            report.sections.append((f"guests of {host.name}", host.consoles()[-3000:]))
    return report
