"""Keeps one nftables table equal to its text.

``nft`` writes the table. It is read over netlink, because ``nft list`` takes seconds with many rules.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from typing import Final, Literal

from novacron.vm.networks.kernel.commands import TIMEOUT_SECONDS, CommandError, run

Family = Literal["inet", "arp", "bridge"]

# From linux/netlink.h, linux/netfilter.h and linux/netfilter/nf_tables.h.
_FAMILIES: Final = {"inet": 1, "arp": 3, "bridge": 7}
_NETLINK_NETFILTER: Final = 12
_SUBSYSTEM: Final = 10 << 8
_GET_TABLE, _GET_CHAIN, _GET_RULE, _GET_SET, _GET_ELEMENTS, _GET_GENERATION = 1, 4, 7, 10, 13, 16
_REQUEST, _DUMP = 0x1, 0x300
_ERROR, _DONE = 2, 3
_SET_ANONYMOUS, _SET_MAP, _SET_TIMEOUT, _SET_DYNAMIC = 0x1, 0x8, 0x10, 0x20
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")


class Table:
    """A table that NovaCron owns, in the calling thread's network namespace. Raises CommandError."""

    def __init__(self, family: Family, name: str) -> None:
        self._family = family
        self._name = name
        self._title = f"{family} {name}"
        self._body: str | None = None
        self._generation = 0
        self._fingerprint: int | None = None

    def sync(self, body: str) -> bool:
        """Make the table hold *body*, the text between its braces; return whether it was written.

        The change is atomic. Sets with the flag ``dynamic`` keep their elements, also across a restart.
        While nobody changes any table of the host, a call with the same text costs one system call's time.
        """
        if body == self._body and self._is_intact():
            return False
        self._body = None
        definition = f"table {self._title} {{\n{body}\n}}\n"
        before = self._current_generation()
        try:
            run("nft", "-f", "-", stdin=self._clearing(body) + definition)
        except CommandError:
            # A kept set may have another type in this release, or the table may be dormant.
            run("nft", "-f", "-", stdin=self._deletion() + definition)
        self._fingerprint = self._current_fingerprint()
        self._generation = self._current_generation()
        # If somebody else wrote meanwhile, the fingerprint may be that of a damaged table.
        if self._generation == before + 1:
            self._body = body
        return True

    def exists(self) -> bool:
        return bool(self._objects(_GET_TABLE))

    def is_loaded(self) -> bool:
        """Return whether the table has rules, and those last written if this object wrote any."""
        try:
            has_rules = bool(self._objects(_GET_RULE))
            return has_rules and self._fingerprint in (None, self._current_fingerprint())
        except CommandError:
            return False

    def remove(self) -> None:
        """Delete the table. If there is none, ``nft`` need not be installed."""
        self._body = None
        if self.exists():
            run("nft", "-f", "-", stdin=self._deletion())

    def _deletion(self) -> str:
        return f"add table {self._title}\ndelete table {self._title}\n"

    def _clearing(self, body: str) -> str:
        """Return the commands that delete all but the dynamic sets that *body* still defines."""
        lines = [f"add table {self._title}", f"flush table {self._title}"]
        for name, flags in self._named_sets():
            kind = "map" if flags & _SET_MAP else "set"
            if not (flags & _SET_DYNAMIC and f"{kind} {name} " in body):
                # Before Linux 6.4 only the flush releases the chains that a map jumps to.
                lines += [f"{verb} {kind} {self._title} {name}" for verb in ("flush", "delete")]
        lines += [f"delete chain {self._title} {_text(c[3])}" for c in self._objects(_GET_CHAIN)]
        return "\n".join(lines) + "\n"

    def _is_intact(self) -> bool:
        generation = self._current_generation()
        if generation != self._generation and self._current_fingerprint() != self._fingerprint:
            return False
        self._generation = generation
        return True

    def _current_generation(self) -> int:
        """Return the number that the kernel increments with each change to any table."""
        return int.from_bytes(_query(_GET_GENERATION, 0, dump=False)[0][1])

    def _current_fingerprint(self) -> int:
        """Hash what an operator can change and traffic cannot: flags, policies, rules and elements."""
        parts: set[object] = {table[2] for table in self._objects(_GET_TABLE)}
        parts.update((chain[3], chain.get(5)) for chain in self._objects(_GET_CHAIN))
        parts.update(rule[3] for rule in self._objects(_GET_RULE))  # handles
        for name, flags in self._named_sets():
            if not flags & (_SET_DYNAMIC | _SET_TIMEOUT):
                for batch in self._objects(_GET_ELEMENTS, name):
                    parts.update((name, element) for _, element in _attributes(batch.get(3, b"")))
        return hash(frozenset(parts))

    def _named_sets(self) -> list[tuple[str, int]]:
        sets = [(_text(s[2]), int.from_bytes(s.get(3, b""))) for s in self._objects(_GET_SET)]
        return [(name, flags) for name, flags in sets if not flags & _SET_ANONYMOUS]

    def _objects(self, message: int, *names: str) -> list[dict[int, bytes]]:
        """Return the table's objects of one kind; attribute 1 of each names its table."""
        found = _query(message, _FAMILIES[self._family], self._name, *names)
        return [attributes for attributes in found if _text(attributes[1]) == self._name]


def chain_text(name: str, rules: Iterable[str]) -> str:
    return "\n".join((f"chain {name} {{", *rules, "}"))


def set_text(name: str, declaration: str, elements: Iterable[str] = (), kind: str = "set") -> str:
    listed = list(elements)
    # With a size, the kernel chooses a hash table that is faster because it cannot grow.
    size = "" if ";" in declaration else f" size {len(listed)};"
    content = f"{size} elements = {{ {', '.join(listed)} }};" if listed else ""
    return f"{kind} {name} {{ {declaration};{content} }}"


def _query(message: int, family: int, *names: str, dump: bool = True) -> list[dict[int, bytes]]:
    """Send a request whose attributes 1, 2, … are *names*; return the attributes of each response."""
    payload = bytes((family, 0, 0, 0))
    for number, name in enumerate(names, 1):
        value = name.encode() + b"\0"
        payload += _ATTRIBUTE.pack(4 + len(value), number) + value + bytes(-len(value) % 4)
    flags = _REQUEST | (_DUMP if dump else 0)
    header = _HEADER.pack(_HEADER.size + len(payload), _SUBSYSTEM | message, flags, 1, 0)
    found: list[dict[int, bytes]] = []
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as link:
            link.settimeout(TIMEOUT_SECONDS)
            link.send(header + payload)
            while True:
                data, offset = link.recv(1 << 16), 0
                while offset < len(data):
                    length, kind, *_ = _HEADER.unpack_from(data, offset)
                    content = data[offset + _HEADER.size : offset + length]
                    offset += length + -length % 4
                    if kind in (_ERROR, _DONE):
                        code = -struct.unpack_from("=i", content)[0]
                        if code not in (0, errno.ENOENT):
                            raise OSError(code, os.strerror(code))
                        return found
                    found.append(dict(_attributes(content[4:])))
                    if not dump:
                        return found
    except OSError as exc:
        raise CommandError("cannot read the nftables rule set", why=str(exc)) from exc


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    offset = 0
    while offset < len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        yield kind & 0x3FFF, data[offset + 4 : offset + length]
        offset += length + -length % 4


def _text(value: bytes) -> str:
    return value.rstrip(b"\0").decode(errors="replace")
