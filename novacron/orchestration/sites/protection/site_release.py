"""Checks, before VMs are protected, that the other site's release could run them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.frame.spec_versions import SPEC_VERSION_CALL
from novacron.orchestration.sites.pairing.site_peers import SitePeers
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.archive.members import portable_spec
from novacron.vm.spec import Vm
from novacron.vm.versions import SITES_SPEC_VERSION, check_receiver, required_version

ASK_SECONDS: Final = hang_timeout(3.0)


async def check_site_release(peers: SitePeers, vms: Sequence[Vm]) -> list[str]:
    """Raise VmUnavailableError if every node that responds is too old for one of *vms*.

    Returns a warning if only some are. Each round checks the node that holds its copy again.
    """
    newest = max(map(portable_spec, vms), key=required_version, default=None)
    if newest is None or (needed := required_version(newest)) <= SITES_SPEC_VERSION:
        return []
    stated, failures = await SPEC_VERSION_CALL.call_each(
        peers, peers.round_trips(), Empty(), timeout_seconds=ASK_SECONDS
    )
    versions = [response.version for response in stated.values()]
    versions += [
        SITES_SPEC_VERSION for error in failures.values() if isinstance(error, UnknownRequestError)
    ]
    if min(versions, default=needed) >= needed:
        return []
    what = f"cannot protect {newest.name} at site {peers.name}"
    check_receiver(newest, max(versions), what, f"site {peers.name}")
    return [
        f"a node of site {peers.name} runs an earlier release, and would take no round of {newest.name}; upgrade it"
    ]
