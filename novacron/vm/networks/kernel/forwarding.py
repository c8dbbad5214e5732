"""Turns on IP forwarding for the gateways, without making the host a router for anything else.

``net.ipv4.ip_forward`` and ``net.ipv6.conf.default.forwarding`` stay off. If somebody else turns
them on, as Docker does when it starts, forwarding is theirs from then on: not limited, not undone.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator, Sequence
from typing import Final

from novacron.vm.networks.kernel.gateway_plan import GatewayPlan
from novacron.vm.networks.kernel.host_changes import HostChanges
from novacron.vm.networks.kernel.host_interfaces import Interface, read_sysctl, write_sysctl

_IPV4: Final = "ipv4_forwarding"  # the interfaces on which it was off
_IPV6: Final = "ipv6_forwarding"  # "all" if it was off, then the interfaces on which it was on


class Forwarding:
    """Call :meth:`prepare`, load its rules, then :meth:`enable`. Raises CommandError, OSError."""

    def __init__(self, changes: HostChanges) -> None:
        self._changes = changes

    def prepare(self, plans: Sequence[GatewayPlan], interfaces: Sequence[Interface]) -> list[str]:
        """Undo what *plans* do not need; return the rules that drop what was not routed before."""
        versions = {router.version for plan in plans for router in plan.network.routers}
        self._prepare_ipv4(4 in versions, interfaces)
        self._prepare_ipv6(6 in versions)
        rules = []
        # By index, because a name may hold any character.
        if indexes := _indexes(self._changes.get(_IPV4)):
            rules.append(f"meta nfproto ipv4 iif {{ {', '.join(indexes)} }} drop")
        if self._changes.get(_IPV6):
            rules.append("meta nfproto ipv6 drop")
        if rules:
            # With br_netfilter, the frames that the host's own bridges pass on come by here too.
            macs = sorted({i.mac for i in interfaces if i.is_bridge and not i.is_guest_bridge})
            not_routed = f"ether daddr != {{ {', '.join(macs)} }} " if macs else ""
            rules.insert(0, f'meta iifkind "bridge" {not_routed}accept')
        return rules

    def enable(self, plans: Sequence[GatewayPlan]) -> None:
        for name in (*self._changes.get(_IPV4), *(plan.bridge for plan in plans)):
            write_sysctl(_switch(4, name), "1")
        routers = [p.bridge for p in plans if any(r.version == 6 for r in p.network.routers)]
        if routers and not _is_on(6, "all"):
            # IPv6 has one switch for all. Those of the interfaces only choose between the behaviour
            # of a router and that of a host, which listens to router advertisements.
            hosts = [name for name in _ipv6_interfaces() if not _is_on(6, name)]
            with _keeping_default_routes():
                write_sysctl(_switch(6, "all"), "1")
                for name in ("default", *hosts):
                    write_sysctl(_switch(6, name), "0")
        for bridge in routers:
            if not _is_on(6, bridge):
                with _keeping_default_routes():
                    write_sysctl(_switch(6, bridge), "1")

    def _prepare_ipv4(self, needed: bool, interfaces: Sequence[Interface]) -> None:
        opened = [] if _is_on(4, "all") else self._changes.get(_IPV4)
        if needed:
            uplinks = [
                interface.name
                for interface in interfaces
                if interface.name != "lo" and not interface.is_guest_bridge
                if any(address.version == 4 for address in interface.addresses)
            ]
            opened += [name for name in uplinks if name not in opened and not _is_on(4, name)]
        else:
            for name in opened:
                write_sysctl(_switch(4, name), "0")
        self._changes.set(_IPV4, opened if needed else [])

    def _prepare_ipv6(self, needed: bool) -> None:
        before = self._changes.get(_IPV6)
        if needed and not _is_on(6, "all"):
            names = ("default", *_ipv6_interfaces())
            self._changes.set(_IPV6, ["all", *(name for name in names if _is_on(6, name))])
        elif before and _is_on(6, "default"):
            self._changes.set(_IPV6, [])
        elif before and not needed:
            write_sysctl(_switch(6, "all"), "0")
            with _keeping_default_routes():
                for name in before[1:]:
                    write_sysctl(_switch(6, name), "1")
            self._changes.set(_IPV6, [])


def _switch(version: int, interface: str) -> str:
    return f"ipv{version}/conf/{interface}/forwarding"


def _is_on(version: int, interface: str) -> bool:
    return read_sysctl(_switch(version, interface)) not in (None, "0")


def _indexes(names: Sequence[str]) -> list[str]:
    found = []
    for name in names:
        with contextlib.suppress(OSError):
            found.append(str(socket.if_nametoindex(name)))
    return found


def _ipv6_interfaces() -> list[str]:
    return sorted(set(os.listdir("/proc/sys/net/ipv6/conf")) - {"all", "default"})


@contextlib.contextmanager
def _keeping_default_routes() -> Iterator[None]:
    """Turning on any IPv6 switch deletes all advertised default routes, unless accept_ra is 2."""
    paths = [f"ipv6/conf/{name}/accept_ra" for name in _ipv6_interfaces()]
    listening = [path for path in paths if read_sysctl(path) == "1"]
    try:
        for path in listening:
            write_sysctl(path, "2")
        yield
    finally:
        for path in listening:
            write_sysctl(path, "1")
