"""Limits the bandwidth of ports in both directions.

Both are shaped in a queue, because TCP stays far below a limit that only drops its 64 KiB segments.
The kernel queues only what a device sends, so a guest's frames take a detour through an IFB device.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from typing import Final

from novacron.vm.errors import VmError
from novacron.vm.networks.description import PORT_PREFIX, Port, port_name
from novacron.vm.networks.kernel.commands import CommandError, run

IFB_PREFIX: Final = "nci"
_MIN_BITS_PER_SECOND: Final = 8000
_MAX_BITS_PER_SECOND: Final = 400 * 10**9  # keeps the queue's size within 32 bits
_MIN_BURST_BYTES: Final = 66_000  # a frame of any MTU must fit
_MIN_QUEUE_BYTES: Final = 140_000  # two offloaded segments
_BURST_SECONDS: Final = 0.01
_QUEUE_SECONDS: Final = 0.05


class RateLimits:
    """Keeps the limits of the existing taps equal to those of their ports."""

    def __init__(self) -> None:
        self._applied: dict[str, tuple[int, int | None, int | None]] = {}
        """By tap: the limit, and the indexes of the tap and its IFB device."""
        self._reported: set[tuple[str, int]] = set()

    def sync(self, ports: Iterable[Port]) -> None:
        """Set, change and remove limits. Raises VmError once for a limit that cannot be set."""
        links = _links()
        limited = {
            tap: port
            for port in ports
            if port.limit_bits_per_second and (tap := port_name(port.mac)) in links
        }
        # The IFB device is created first and deleted last, so it marks a limit across restarts.
        for name in links:
            tap = PORT_PREFIX + name.removeprefix(IFB_PREFIX)
            if _is_ifb_name(name) and tap not in limited:
                self._applied.pop(tap, None)
                _remove_limit(tap)
        failure: VmError | None = None
        for tap, port in limited.items():
            rate = port.limit_bits_per_second
            if self._applied.get(tap) != (rate, links[tap], links.get(_ifb_name(tap))):
                try:
                    self.limit(port)
                except VmError as exc:
                    # The VM may have stopped meanwhile; a lasting fault must not block the networks.
                    if tap in _links() and (tap, rate) not in self._reported:
                        self._reported.add((tap, rate))
                        failure = exc
        if failure is not None:
            raise failure

    def limit(self, port: Port) -> None:
        """Apply the limit of *port*, if it has one, to its tap. Raises VmError."""
        if not port.limit_bits_per_second:
            return
        tap = port_name(port.mac)
        ifb = _ifb_name(tap)
        bucket = _token_bucket(port.limit_bits_per_second)
        create = "" if ifb in _links() else f"link add {ifb} type ifb\n"
        try:
            run(
                "ip",
                *("-batch", "-"),
                stdin=f"{create}link set {ifb} addrgenmode none\nlink set {ifb} txqlen 1000 up\n",
            )
            run(
                "tc",
                *("-batch", "-"),
                stdin=f"qdisc replace dev {ifb} root handle 1: {bucket}\n"
                f"qdisc replace dev {tap} root handle 1: {bucket}\n"
                # Afresh, because replacing a u32 filter makes Linux 6.1 log a warning with a trace.
                f"qdisc replace dev {tap} ingress\n"
                f"qdisc delete dev {tap} ingress\n"
                f"qdisc add dev {tap} ingress\n"
                f"filter add dev {tap} ingress protocol all prio 1 "
                f"u32 match u32 0 0 action mirred egress redirect dev {ifb}\n",
            )
        except CommandError as exc:
            raise CommandError(
                f"cannot limit the bandwidth of the NIC {port.mac}",
                why=exc.why,
                remedy="the kernel needs the modules ifb, sch_tbf, sch_ingress, cls_u32 and act_mirred",
            ) from exc
        links = _links()
        self._applied[tap] = (port.limit_bits_per_second, links.get(tap), links.get(ifb))
        self._reported.discard((tap, port.limit_bits_per_second))


def _token_bucket(bits_per_second: int) -> str:
    rate = min(max(bits_per_second, _MIN_BITS_PER_SECOND), _MAX_BITS_PER_SECOND)
    burst_bytes = max(_MIN_BURST_BYTES, int(rate / 8 * _BURST_SECONDS))
    queue_bytes = max(_MIN_QUEUE_BYTES, int(rate / 8 * _QUEUE_SECONDS))
    return f"tbf rate {rate}bit burst {burst_bytes} limit {queue_bytes}"


def _remove_limit(tap: str) -> None:
    if tap in _links():
        # Replaced first, because deleting fails if an interrupted call has already done it.
        lines = [f"replace dev {tap} ingress", f"delete dev {tap} ingress"]
        lines += [f"replace dev {tap} root handle 2: pfifo", f"delete dev {tap} root"]
        try:
            run("tc", "-batch", "-", stdin="".join(f"qdisc {line}\n" for line in lines))
        except CommandError:
            if tap in _links():
                raise
    run("ip", "link", "delete", _ifb_name(tap))


def _ifb_name(tap: str) -> str:
    return IFB_PREFIX + tap.removeprefix(PORT_PREFIX)


def _is_ifb_name(name: str) -> bool:
    return len(name) == 15 and name.rstrip("0123456789abcdef") == IFB_PREFIX


def _links() -> dict[str, int]:
    return {name: index for index, name in socket.if_nameindex()}
