"""Reads the host's network interfaces, and creates those that NovaCron owns."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.networks.description import BRIDGE_PREFIX, PORT_PREFIX
from novacron.vm.networks.kernel import netlink
from novacron.vm.networks.kernel.commands import CommandError, run

LINK_GROUP: Final = 20035
"""Marks NovaCron's links. Unlike an alias, a group is set in the step that creates the link."""
MIN_IPV6_MTU: Final = 1280
_MODULES: Final = {"vlan": "8021q"}
_OWN_NAME: Final = re.compile(f"{BRIDGE_PREFIX}[0-9]+|{PORT_PREFIX}[0-9a-f]{{12}}")


class Interface(Record):
    name: str
    kind: str  # "bridge", "vxlan", "tun", …; empty for hardware
    ours: bool
    up: bool
    mtu: int
    master: str | None
    parent: str | None  # of a VLAN device
    alias: str
    settings: dict[str, Any]  # those of its kind
    addresses: tuple[str, ...]


class OwnLink(Record):
    """A link as NovaCron wants it."""

    name: str
    kind: str
    mtu: int
    settings: str = ""  # ip's words after the kind
    options: str = ""  # and before it
    master: str | None = None

    @property
    def recipe(self) -> str:
        """What cannot change in place. Kept as the alias: a link with another one is replaced."""
        return " ".join(f"{self.options} type {self.kind} {self.settings}".split())


class Interfaces:
    """The interfaces at one moment. Raises VmUnavailableError."""

    def __init__(self) -> None:
        listed = json.loads(run("ip", "-json", "-details", "address", "show"), strict=False)
        self.by_name = {link["ifname"]: _parse(link) for link in listed if "ifname" in link}

    @cached_property
    def _vlans(self) -> dict[str, list[dict[str, Any]]]:
        listed = json.loads(run("bridge", "-json", "-compressvlans", "vlan", "show"))
        return {port["ifname"]: port["vlans"] for port in listed}

    def carries(self, port: str, vlan: int) -> bool:
        """Return whether a port of a VLAN-filtering bridge is a member of *vlan*."""
        ranges = self._vlans.get(port, [])
        return any(one["vlan"] <= vlan <= one.get("vlanEnd", one["vlan"]) for one in ranges)

    def vlans(self, port: str) -> tuple[set[int], set[int]]:
        """Return the tagged and the untagged VLANs of a port of a VLAN-filtering bridge."""
        tagged: set[int] = set()
        untagged: set[int] = set()
        for one in self._vlans.get(port, []):
            ids = untagged if "Egress Untagged" in one.get("flags", ()) else tagged
            ids.update(range(one["vlan"], one.get("vlanEnd", one["vlan"]) + 1))
        return tagged, untagged

    def is_access_port(self, port: str, vlan: int) -> bool:
        """Return whether *vlan* is the only VLAN of a port, and untagged."""
        found = [(one["vlan"], set(one.get("flags", ()))) for one in self._vlans.get(port, [])]
        return found == [(vlan, {"PVID", "Egress Untagged"})]

    def check_name_free(self, name: str) -> None:
        """Raise VmConflictError if an interface that NovaCron did not create has *name*."""
        if name in self.by_name and not self.by_name[name].ours:
            raise VmConflictError(
                f"cannot create the interface {name}",
                why="the host has an interface of that name that NovaCron did not create",
                remedy=f"rename or delete it: ip link delete {name}",
            )

    def ensure(self, link: OwnLink) -> None:
        """Create *link* or repair it. It goes up last, so one that is up is complete."""
        self.check_name_free(link.name)
        found = self.by_name.get(link.name)
        if found is None:
            _create(link)
        elif (found.up, found.mtu, found.master) == (True, link.mtu, link.master):
            return
        elif found.mtu < MIN_IPV6_MTU <= link.mtu:
            # IPv6 returns with the host's defaults, and must not configure itself.
            ip(f"link set {link.name} down")
        ip(f'link set {link.name} mtu {link.mtu} alias "{link.recipe}"')
        stop_ipv6_autoconfiguration(link.name)
        master = f"master {link.master}" if link.master else "nomaster"
        ip(f"link set {link.name} {master}", f"link set {link.name} up")


def check_prefixes_free() -> None:
    """Raise VmConflictError if the rules for guests would match an interface of the host's own."""
    for _, name in socket.if_nameindex():
        if name.startswith((BRIDGE_PREFIX, PORT_PREFIX)) and not _OWN_NAME.fullmatch(name):
            raise VmConflictError(
                "this node cannot have guest networks",
                why=f"their filters would cut off the host's interface {name}",
                remedy=f"give it a name that starts with neither {BRIDGE_PREFIX} nor {PORT_PREFIX}",
            )


def _parse(link: dict[str, Any]) -> Interface:
    details = link.get("linkinfo", {})
    return Interface(
        name=link["ifname"],
        kind=details.get("info_kind", ""),
        ours=link.get("group") == str(LINK_GROUP) and link["ifname"].startswith("nc"),
        up="UP" in link["flags"],
        mtu=link["mtu"],
        master=link.get("master"),
        parent=link.get("link"),
        alias=link.get("ifalias", ""),
        settings=details.get("info_data", {}),
        addresses=tuple(one.get("local", "") for one in link.get("addr_info", ())),
    )


def _create(link: OwnLink) -> None:
    # A bridge follows the MAC and MTU of its ports unless it was given a MAC and its MTU was changed.
    mac = (b"\x06" + os.urandom(5)).hex(":")
    pinned = f"address {mac} mtu {link.mtu - 1}" if link.kind == "bridge" else ""
    try:
        ip(f"link add name {link.name} group {LINK_GROUP} {pinned} {link.recipe}")
    except CommandError as exc:
        require_link_kind(link.kind)
        raise CommandError(f"cannot create the interface {link.name}", why=exc.why) from exc


def require_link_kind(kind: str) -> None:
    """Raise VmUnavailableError unless the kernel has links of *kind*."""
    if not netlink.supports_link_kind(kind):
        raise VmUnavailableError(
            f"cannot create a {kind} interface",
            why=f"the kernel of this host has no {kind} support",
            remedy=f"run `modprobe {_MODULES.get(kind, kind)}`, or boot a kernel that has the module",
        )


def ip(*lines: str) -> None:
    """Run each line as a command of ``ip``, up to the first failure. Raises VmUnavailableError."""
    _run_batch("ip", lines)


def bridge(*lines: str) -> None:
    """Run each line as a command of ``bridge``, likewise."""
    _run_batch("bridge", lines)


def _run_batch(program: str, lines: tuple[str, ...]) -> None:
    if not lines:
        return
    try:
        run(program, "-batch", "-", stdin="\n".join(lines) + "\n")
    except CommandError as exc:
        cause, _, number = exc.why.partition("\nCommand failed -:")
        line = lines[int(number) - 1] if number.isdigit() else lines[0]
        raise CommandError(f"`{program} {line}` failed", why=cause) from exc


def set_ipv6_option(interface: str, option: str, value: int) -> None:
    """Set an option of an interface, unless it has no IPv6. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        Path("/proc/sys/net/ipv6/conf", interface, option).write_text(str(value))


def stop_ipv6_autoconfiguration(interface: str) -> None:
    """Keep the host from taking a link-local address, or a guest's router advertisement."""
    set_ipv6_option(interface, "addr_gen_mode", 1)
    set_ipv6_option(interface, "accept_ra", 0)
