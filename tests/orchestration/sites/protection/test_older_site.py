"""A paired site that runs the previous release."""

import math
from unittest.mock import patch

import pytest

from novacron.orchestration.checks.doctor.component import HostDoctor
from novacron.orchestration.sites.pairing import partner_releases
from novacron.vm.errors import VmUnavailableError
from novacron.vm.versions import SITES_SPEC_VERSION, WINDOWS_SPEC_VERSION
from tests.orchestration.sites.recovery.test_two_sites import (
    TINY,
    done,
    protect,
    send_round,
    sites,
    vm_of,
)

pytestmark = pytest.mark.slow


async def test_a_site_of_an_older_release_gets_no_round_that_it_could_not_promote(
    tmp_path, monkeypatch
):
    # A late answer would count as none, and the last VM would get no generation ID.
    monkeypatch.setattr(partner_releases, "ANSWER_SECONDS", math.inf)
    async with sites(tmp_path) as ([main], _):
        with patch.object(partner_releases, "SPEC_VERSION", SITES_SPEC_VERSION):
            await done(main, "vms", name="web", tags=["prod"], start=False, **TINY)
            assert not vm_of(main, "web").vmgenid
            await protect(main, "web", every_seconds=3600)
            await main.call("PATCH", "vms/web", vmgenid=True)
            with pytest.raises(VmUnavailableError, match="--vmgenid"):
                await send_round(main, "dr", "web")
        await send_round(main, "dr", "web")
        await done(main, "vms", name="later", start=False, **TINY)
        assert vm_of(main, "later").vmgenid


async def test_freezing_is_turned_off_only_once_the_other_site_can_keep_that(tmp_path, monkeypatch):
    monkeypatch.setattr(partner_releases, "ANSWER_SECONDS", math.inf)
    windows = {**TINY, "os": "windows", "firmware": "bios", "tpm": False, "start": False}
    async with sites(tmp_path) as ([main], _):

        async def advice():
            doctor = await main.real[HostDoctor].use()
            return [*(await doctor._more_checks()["freezing"]()).commands]

        with patch.object(partner_releases, "SPEC_VERSION", WINDOWS_SPEC_VERSION - 1):
            await done(main, "vms", name="web", tags=["prod"], **windows)
            await protect(main, "web", every_seconds=3600)
            with pytest.raises(AssertionError, match=r"409.*cannot turn off freezing for web"):
                await main.call("PATCH", "vms/web", freeze_sites=False)
            await send_round(main, "dr", "web")
        assert await advice() == ["novacron vm edit web --no-freeze-sites"]
        await main.call("PATCH", "vms/web", freeze_sites=False)
        await send_round(main, "dr", "web")
        assert await advice() == []


async def test_a_vm_that_the_other_site_could_not_run_is_not_protected(tmp_path):
    async with sites(tmp_path) as ([main], _):
        await done(main, "vms", name="web", tags=["prod"], start=False, **TINY)
        await main.call("PATCH", "vms/web", freeze_sites=False)
        with (
            patch.object(partner_releases, "SPEC_VERSION", WINDOWS_SPEC_VERSION - 1),
            pytest.raises(AssertionError, match=r"cannot protect web at site dr.*upgrade site dr"),
        ):
            await protect(main, "web", every_seconds=3600)
        await protect(main, "web", every_seconds=3600)
