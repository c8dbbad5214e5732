"""Sends full-size frames between guests on different hosts, in every guest network and VLAN."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.selftest import core
from novacron.orchestration.checks.selftest.guests import COMMAND_SECONDS, PROBE, Guest, Guests
from novacron.orchestration.checks.selftest.results import Check, CheckError
from novacron.orchestration.checks.selftest.run import Run, listed
from novacron.orchestration.nodes.status import HostStatus
from novacron.vm.networks.trunks import format_trunk, ids_of, parse_trunk, ranges_of

if TYPE_CHECKING:
    from novacron import responses

PORT_DELAY_SECONDS = 35.0
"""Classic spanning tree blocks a new port of a bridge for 30 s."""
MAX_DEMANDED_VLANS: Final = 256
"""A wider trunk, such as ``all``, is a permission: a VLAN that passes nowhere is then not in use."""
MAX_FAULTS: Final = 8
SECONDS_PER_VLAN: Final = 0.1
IPV6_MTU: Final = 1280


async def plug(guest: Guest, network: str, **settings: object) -> str:
    """Give *guest* a NIC in *network*, and return its MAC address."""
    added: responses.NicResult = await guest.task("vm.nic.add", network=network, **settings)
    return added["nic"]["mac"]


async def _allow(run: Run, network: str) -> None:
    """One network at a time, because a project's list is limited."""
    await run.calls.call("project.edit", project=run.project, networks=(network,))


async def check_networks(run: Run, guests: Guests) -> list[str]:
    """Return the networks in which nothing has failed on any host."""
    networks = await list_networks(run)
    if not networks or len(run.hosts) < 2:
        code, why = (
            ("node.only_one", "it takes two hosts")
            if networks
            else ("network.none", "there is no guest network")
        )
        run.results.check("network").end("left_out", code, why)
        return []
    sound = []
    for number, network in enumerate(networks, 1):
        text = f"sending frames in network {network['name']} ({number} of {len(networks)})"
        run.results.announce(text, 2 * len(run.hosts) + len(core.ring(run.hosts)))
        with _check_of(run, network) as check:
            if await _check_network(run, guests, check, network):
                sound.append(network["name"])
    return sound


async def list_networks(run: Run) -> list[responses.GuestNetwork]:
    found: responses.NetworkList = await run.calls.read("network.list")
    return found["networks"]


async def choose_network(run: Run, sound: Sequence[str] | None) -> str | None:
    """Open a network to the test for its connection; a lan also tests the switches.

    *sound* is None if the networks were not tested.
    """
    usable = [
        one
        for one in await list_networks(run)
        if one["mtu"] >= IPV6_MTU and (sound is None or one["name"] in sound)
    ]
    if not usable:
        return None
    name = min(usable, key=lambda one: one["kind"] != "lan")["name"]
    await _allow(run, name)
    return name


def _check_of(run: Run, network: responses.GuestNetwork, *nodes: str) -> Check:
    kind = "trunk" if network.get("trunk") else "vlan" if network["vlan"] else network["kind"]
    return run.results.check("network", *nodes, subject=network["name"], kind=kind)


async def _check_network(
    run: Run, guests: Guests, check: Check, network: responses.GuestNetwork
) -> bool:
    name, mtu, trunk = network["name"], network["mtu"], network.get("trunk") or ""
    vlans = {core.UNTAGGED, *ids_of(parse_trunk(trunk))}
    ranges = ",".join(f"{first}-{last}" for first, last in ((0, 0), *parse_trunk(trunk)))
    ends: dict[str, tuple[Guest, str]] = {}
    survey: dict[core.Pair, dict[int, int]] = {}

    async def attach(host: HostStatus) -> None:
        with _check_of(run, network, host.name):
            async with guests.using_resident(host) as guest:
                # The filter against spoofing passes only IP.
                mac = await plug(guest, name, anti_spoofing=False, trunk=trunk)
                await guest.shell(f"{PROBE} reflect {mac} {mtu}")
                ends[host.name] = guest, mac

    async def send(pair: core.Pair) -> None:
        (guest, mac), (_, peer) = ends[pair[0]], ends[pair[1]]
        with _check_of(run, network, *pair):
            found = await guest.match(
                f"{PROBE} frames {mac} {mtu} {peer} {PORT_DELAY_SECONDS:.0f} {ranges}",
                r"(\d+ \d+(\n|$))*",
                COMMAND_SECONDS + SECONDS_PER_VLAN * len(vlans),
            )
            lines = map(str.split, found[0].splitlines())
            survey[pair] = {int(vlan): int(size) for vlan, size in lines}

    async def detach(host: HostStatus) -> None:
        with _check_of(run, network, host.name):
            async with guests.using_resident(host) as guest:
                await guest.task("vm.nic.remove", nic=ends[host.name][1])

    await _allow(run, name)
    await run.for_each(run.hosts, attach)
    hosts = [host for host in run.hosts if host.name in ends]
    pairs = core.ring([host.name for host in hosts])
    await run.for_each(pairs, send)
    await run.for_each(hosts, detach)
    survey = {pair: survey[pair] for pair in pairs if pair in survey}
    if not survey:
        check.end("left_out", "node.only_one", "fewer than two hosts could send frames")
        return False
    if len(vlans) > MAX_DEMANDED_VLANS:
        vlans = {core.UNTAGGED}.union(*survey.values())
        run.results.note_unproved(f"the VLANs of network {name} that have passed between no hosts")
    check.figures.update(mtu=mtu, hosts=len(hosts), vlans=len(vlans) - 1)
    faults = core.frame_faults(survey, vlans, mtu)
    for fault in faults[:MAX_FAULTS]:
        with _check_of(run, network, *fault.hosts) as failing:
            failing.figures.update(mtu=mtu, largest_bytes=fault.largest_bytes)
            raise _error_of(fault, network)
    if not faults:
        tagged = format_trunk(ranges_of(vlans - {core.UNTAGGED}))
        also = f", untagged and in VLAN {tagged}" if tagged else ""
        check.passed(f"frames of {mtu} bytes pass between {len(hosts)} hosts{also}")
    is_whole = len(hosts) == len(run.hosts) and len(survey) == len(pairs)
    return is_whole and all(core.UNTAGGED not in fault.vlans for fault in faults)


def _error_of(fault: core.FrameFault, network: responses.GuestNetwork) -> CheckError:
    pairs = listed(f"{one} and {other}" for one, other in fault.pairs)
    where = f"to and from {listed(fault.hosts)}" if fault.hosts else f"between {pairs}"
    ports = (
        f"the switch ports of {listed(fault.hosts)}"
        if fault.hosts
        else "the switches between the hosts"
    )
    ids = {vlan or network["vlan"] or core.UNTAGGED for vlan in fault.vlans}
    tagged = format_trunk(ranges_of(ids - {core.UNTAGGED}))
    if fault.largest_bytes:
        scope = f" in VLAN {tagged}" if core.UNTAGGED not in ids else ""
        needed = (
            "room for the tunnel's headers too"
            if network["kind"] == "private"
            else f"an MTU of {network['mtu']}"
        )
        return CheckError(
            "network.mtu",
            f"the MTU is too small {where}{scope}: frames of {fault.largest_bytes} bytes pass, but the network has MTU {network['mtu']}",
            f"give the NICs, bonds and bridges, and {ports}, {needed}; or create the network with --mtu {fault.largest_bytes}",
        )
    if core.UNTAGGED not in ids:
        narrow = f"; or take it out of the trunk with `novacron network edit {network['name']} --trunk VLANS`"
        return CheckError(
            "network.vlan",
            f"VLAN {tagged} is missing {where}: no frame passes",
            f"allow VLAN {tagged}, tagged, on {ports}, and on the hosts' uplinks if their bridges filter VLANs"
            + (narrow if network.get("trunk") else ""),
        )
    if network["kind"] == "private":
        remedy = "open the ports of the tunnels between the hosts; `novacron doctor` tries them"
    else:
        remedy = f"check that bridge {network['bridge']} has its uplink, and that {ports} accept further MAC addresses"
    return CheckError("network.cut", f"no frame passes {where}", remedy)
