"""Makes the host's bridges, tunnels and VLAN devices match a description, and attaches taps."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator, Sequence

from novacron.record import Record
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.networks import tap
from novacron.vm.networks.description import (
    WIREGUARD_DEVICE,
    HostDescription,
    Lan,
    Port,
    PrivateNetwork,
    bridge_name,
    port_name,
)
from novacron.vm.networks.kernel.interfaces import (
    LINK_GROUP,
    Interface,
    Interfaces,
    OwnLink,
    bridge,
    ip,
    stop_ipv6_autoconfiguration,
)
from novacron.vm.networks.kernel.lans import BRIDGE_SETTINGS, Attachment, check_vlan, plan_lan
from novacron.vm.networks.kernel.tagged_vlans import sync_tagged_vlans
from novacron.vm.networks.kernel.tunnels import Tunnels
from novacron.vm.networks.kernel.wireguard import WireGuard


class Layout(Record):
    """The outcome of :func:`sync_links`; the keys are network ids."""

    attachments: dict[int, Attachment]
    """The networks whose bridge exists. Their taps stay attached, also during a problem."""
    problems: dict[int, VmError]
    warnings: dict[int, VmError]  # of networks that work with most peers
    detached: list[Port]  # whose taps exist and wait for :func:`attach_port`


@contextlib.contextmanager
def recording(problems: dict[int, VmError], *networks: int) -> Iterator[None]:
    """Record a failure of the block as the problem of *networks*, unless they have one."""
    try:
        try:
            yield
        except OSError as exc:
            raise VmUnavailableError("cannot configure a guest network", why=str(exc)) from exc
    except VmError as exc:
        for network in networks:
            problems.setdefault(network, exc)


def sync_links(
    description: HostDescription,
    allowed_bridges: Sequence[str],
    wireguard: WireGuard,
    unfiltered: Collection[int],
) -> Layout:
    """Create, repair and delete NovaCron's links, and detach taps that are in the wrong place.

    The networks *unfiltered* get neither taps nor tunnels. Raises VmError if it cannot read or
    delete links; other failures affect one network.
    """
    interfaces, tunnels = Interfaces(), Tunnels(description, wireguard)
    layout = Layout({}, {}, {}, [])
    plans: dict[int, tuple[Attachment, list[OwnLink]]] = {}
    wanted: list[OwnLink] = []
    for network in description.networks:
        with recording(layout.problems, network.id):
            plans[network.id] = _plan(network, allowed_bridges, interfaces)
            wanted += plans[network.id][1]
            if isinstance(network, PrivateNetwork) and network.id not in unfiltered:
                wanted += tunnels.plan(network)
    if _delete_unwanted(wanted, interfaces):
        interfaces = Interfaces()
    for network in description.networks:
        if network.id not in plans or network.id in unfiltered:
            continue
        attachment, links = plans[network.id]
        with recording(layout.problems, network.id):
            for link in links[:1]:
                interfaces.ensure(link)
            layout.attachments[network.id] = attachment
            if isinstance(network, Lan):
                check_vlan(network, interfaces)
                for link in links[1:]:
                    interfaces.ensure(link)
            else:
                tunnels.connect(network, interfaces)
                if warning := tunnels.unreachable_peers(network):
                    layout.warnings[network.id] = warning
    _check_taps(description, interfaces, layout)
    return layout


def _plan(
    network: Lan | PrivateNetwork, allowed_bridges: Sequence[str], interfaces: Interfaces
) -> tuple[Attachment, list[OwnLink]]:
    """Return where the network's taps belong, and its links except tunnels, the bridge first."""
    if isinstance(network, Lan):
        return plan_lan(network, allowed_bridges, interfaces)
    name = bridge_name(network.id)
    return Attachment(name, network.mtu), [OwnLink(name, "bridge", network.mtu, BRIDGE_SETTINGS)]


def _delete_unwanted(wanted: Sequence[OwnLink], interfaces: Interfaces) -> bool:
    recipes = {link.name: link.recipe for link in wanted}
    names = [
        link.name
        for link in interfaces.by_name.values()
        if link.ours and link.kind != "tun" and recipes.get(link.name) != link.alias
    ]
    # The WireGuard device last: it takes its VXLAN devices along.
    ip(*(f"link delete {name}" for name in sorted(names, key=WIREGUARD_DEVICE.__eq__)))
    return bool(names)


def _check_taps(description: HostDescription, interfaces: Interfaces, layout: Layout) -> None:
    """Detach the taps that are not where they belong, before their filter changes or goes."""
    ports = {port_name(port.mac): port for port in description.ports}
    for found in interfaces.by_name.values():
        if not (found.ours and found.kind == "tun"):
            continue
        port = ports.get(found.name)
        attachment = layout.attachments.get(port.network) if port else None
        with _unless_gone(found.name):
            if attachment is not None and _is_attached(found, attachment, interfaces):
                if found.mtu != attachment.mtu:
                    ip(f"link set {found.name} mtu {attachment.mtu}")
                if port is not None and attachment.vlan is None:
                    sync_tagged_vlans(port, interfaces)
                continue
            if found.up or found.master:
                ip(f"link set {found.name} down", f"link set {found.name} nomaster")
            if port is not None and attachment is not None:
                layout.detached.append(port)


def _is_attached(found: Interface, attachment: Attachment, interfaces: Interfaces) -> bool:
    return (
        (found.up, found.master, found.alias) == (True, attachment.bridge, _tap_alias(attachment))
    ) and (attachment.vlan is None or interfaces.is_access_port(found.name, attachment.vlan))


def _tap_alias(attachment: Attachment) -> str:
    """Tell a tap of a VLAN from an untagged one of the same bridge."""
    return attachment.bridge + (f":{attachment.vlan}" if attachment.vlan else "")


@contextlib.contextmanager
def _unless_gone(name: str) -> Iterator[None]:
    """Ignore a failure if the tap *name* is gone: its VM may stop at any moment."""
    try:
        yield
    except (VmError, OSError):
        if tap.exists(name):
            raise


def attach_port(port: Port, attachment: Attachment) -> None:
    """Put a port's tap, which is down and filtered, on its bridge. Raises VmError or OSError."""
    name = port_name(port.mac)
    with _unless_gone(name):
        ip(f"link set {name} group {LINK_GROUP} alias {_tap_alias(attachment)} nomaster")
        tap.attach(name, attachment.bridge)
        stop_ipv6_autoconfiguration(name)
        if attachment.vlan is not None:
            default = [attachment.default_vlan] if attachment.default_vlan else []
            bridge(
                *(f"vlan del dev {name} vid {vlan}" for vlan in default),
                f"vlan add dev {name} vid {attachment.vlan} pvid untagged",
            )
        elif port.trunk:
            sync_tagged_vlans(port, Interfaces())
        tap.set_up(name)
