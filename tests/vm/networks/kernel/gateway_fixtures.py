"""The fixture of the gateway's tests. Parametrize it indirectly with True for br_netfilter."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.lab.netns import Lab
from novacron.vm.networks.kernel.commands import find_program
from tests.prerequisites import require_root, unavailable
from tests.vm.networks.kernel.gateway_site import Site

with_br_netfilter = pytest.mark.parametrize("site", [True], indirect=True, ids=["br_netfilter"])
with_and_without_br_netfilter = pytest.mark.parametrize(
    "site", [False, True], indirect=True, ids=["plain", "br_netfilter"]
)


def require_programs(*names: str) -> None:
    for name in names:
        if find_program(name) is None:
            unavailable(f"{name} is not installed")


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    require_root("creates network namespaces")
    require_programs("nft", "dnsmasq")
    br_netfilter = getattr(request, "param", False)
    if br_netfilter and not os.path.exists("/proc/sys/net/bridge"):
        unavailable("the module br_netfilter is not loaded")
    with Lab() as lab:
        built = Site(lab, tmp_path, br_netfilter=br_netfilter)
        try:
            yield built
        finally:
            built.close()
