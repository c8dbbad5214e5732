"""The arguments of ``novacron vm``: the VM itself, ports, keys, files, names."""

from __future__ import annotations

import argparse
import ipaddress
import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient
from novacron.cli.dwcp.transfer_arguments import parse_rate
from novacron.cli.options import argument
from novacron.cli.storage.upload import REFERENCE, looks_like_file
from novacron.cli.stored import ArgumentError
from novacron.parsing.text import parse_duration
from novacron.system import rights
from novacron.units import MIB
from novacron.vm.cloud_init.text_files import read_text
from novacron.vm.errors import VmInvalidError
from novacron.vm.networks.trunks import normalize_trunk
from novacron.vm.settings import (
    FULL_NAME_PATTERN,
    MAX_REPLICATION_INTERVAL_SECONDS,
    NAME_PATTERN,
    TAG_PATTERN,
)

if TYPE_CHECKING:
    from novacron import responses

T = TypeVar("T")

_PUBLISH = re.compile(
    r"(?:(?P<address>\[[^\]]*\]|[^:\[\]]*):)?(?P<host>[0-9]+):(?P<guest>[0-9]+)(?:/(?P<protocol>\w+))?"
)
_PUBLISH_EXAMPLES = "use HOST:GUEST, for example 8080:80, 0.0.0.0:8080:80 or 5353:53/udp"
_KEY = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s")
MAX_FILE_BYTES = 4 * MIB

VM = argument("NAME", "VM name")
VMS = argument("NAME", "VM names", dest="names", nargs="+")


def fetch_vm(client: NodeClient, name: str) -> responses.Vm:
    vm: responses.Vm = client.get(f"vms/{quote_segment(name)}", "")
    return vm


def drop_unset(body: Mapping[str, T | None]) -> dict[str, T]:
    """Drop the request fields that are None, so that the node uses its defaults."""
    return {name: value for name, value in body.items() if value is not None}


def parse_ports(text: str) -> list[dict[str, Any]]:
    """Parse a list of published ports, such as ``8080:80,[::1]:53:53/udp``, or ``none``."""
    if text.strip().lower() == "none":
        return []
    return [_parse_port_mapping(one) for one in re.split(r"[,;\s]+", text.strip(" ,;"))]


def _parse_port_mapping(text: str) -> dict[str, Any]:
    match = _PUBLISH.fullmatch(text)
    if match is None:
        hint = _PUBLISH_EXAMPLES
        if re.fullmatch("[0-9]+", text):
            hint = f"use {text}:{text} for the same port on both sides, or 8080:{text}"
        raise argparse.ArgumentTypeError(f"invalid port mapping {text!r}: {hint}")
    protocol = (match["protocol"] or "tcp").lower()
    if protocol not in ("tcp", "udp"):
        raise argparse.ArgumentTypeError(f"{text!r}: the protocol must be /tcp or /udp")
    host, guest = int(match["host"]), int(match["guest"])
    for port in (host, guest):
        if not 1 <= port <= 65535:
            raise argparse.ArgumentTypeError(
                f"{text!r}: port {port} is not in the range 1 to 65535"
            )
    return {
        "protocol": protocol,
        "host_address": _parse_host_address(text, match["address"]),
        "host_port": host,
        "guest_port": guest,
    }


def _parse_host_address(text: str, address: str | None) -> str:
    """Parse the host IP address of a published port; loopback if none is given."""
    if not address or address == "localhost":
        return "127.0.0.1"
    if address == "*":
        return "0.0.0.0"
    try:
        return str(ipaddress.ip_address(address.strip("[]")))
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"{text!r}: {address} is not an IP address; {_PUBLISH_EXAMPLES}"
        ) from None


def parse_ready(text: str) -> str:
    """Parse a readiness condition: ``started``, ``agent`` or ``tcp:PORT``."""
    typed = text.strip().lower()
    if typed in ("started", "agent"):
        return typed
    match = re.fullmatch(r"tcp:([0-9]{1,5})", typed)
    if match is None or not 1 <= int(match[1]) <= 65535:
        raise argparse.ArgumentTypeError(f"{text!r}: expected started, agent or tcp:PORT")
    return typed


def parse_interval(text: str) -> int:
    """Parse a replication interval such as ``5m`` into seconds; ``off`` is 0."""
    if text.strip().lower() in ("off", "no", "none", "never", "0"):
        return 0
    found = parse_duration(text)
    if found is None or not 1 <= found <= MAX_REPLICATION_INTERVAL_SECONDS:
        raise argparse.ArgumentTypeError(
            f"{text!r}: expected a duration from 1s to 7d, for example 5m, or off"
        )
    return round(found)


def parse_name(text: str) -> str:
    """Validate a name that has no project, such as that of a disk or a snapshot."""
    if re.fullmatch(NAME_PATTERN, text):
        return text
    near = re.sub(r"[^A-Za-z0-9.]+", "-", text)[:63].strip("-.")
    example = f", for example {near}" if near else ""
    raise argparse.ArgumentTypeError(
        f"invalid name {text!r}: use up to 63 letters, digits, - and dots{example}"
    )


def parse_full_name(text: str) -> str:
    """Validate the name of a VM, network or image, which may begin with ``PROJECT_``."""
    return text if re.fullmatch(FULL_NAME_PATTERN, text) else parse_name(text)


def parse_tags(text: str) -> list[str]:
    """Parse a list of tags such as ``prod,Web`` into lower case."""
    tags = re.findall(r"[^,;\s]+", text.lower()) or [""]
    for tag in tags:
        if not re.fullmatch(TAG_PATTERN, tag):
            raise argparse.ArgumentTypeError(
                f"invalid tag {tag!r}: use up to 63 letters, digits, -, _ and dots"
            )
    return tags


def parse_integer(minimum: int, maximum: int, text: str) -> int:
    if not text.isdecimal() or not minimum <= int(text) <= maximum:
        raise argparse.ArgumentTypeError(
            f"{text!r}: expected an integer from {minimum} to {maximum}"
        )
    return int(text)


def parse_network_name(text: str) -> str:
    """Validate a network's name, and return it in lower case."""
    return parse_full_name(text.strip()).lower()


def parse_addresses(text: str) -> list[str]:
    """Split a list of IP addresses or subnets, or ``none``; the node validates them."""
    words = re.findall(r"[^,;\s]+", text)
    if not words:
        raise argparse.ArgumentTypeError("expected an address, or none")
    return [] if text.strip().lower() == "none" else words


def parse_trunk(text: str) -> str:
    """Parse VLAN ids and ranges such as ``10,20-29``; ``none`` gives an empty string."""
    try:
        return normalize_trunk(text)
    except ValueError as exc:
        raise argparse.ArgumentTypeError(str(exc)) from None


def parse_mac(text: str) -> str:
    """Parse a MAC address with any of the usual separators into ``52:54:00:12:34:56``."""
    digits = re.sub(r"[-:.]", "", text.strip().lower())
    if not re.fullmatch("[0-9a-f]{12}", digits):
        raise argparse.ArgumentTypeError(
            f"invalid MAC address {text!r}: use six pairs of hex digits, such as 52:54:00:12:34:56"
        )
    return ":".join(re.findall("..", digits))


def parse_bits_per_second(text: str) -> int:
    """Parse a rate option such as 10M or 800Mbit, and return it in bits per second."""
    return parse_rate("none" if text.strip().lower() in ("none", "off") else text) * 8


def parse_image_name(text: str) -> str:
    """Validate a reference to an existing image, or a name in the catalog."""
    from novacron.vm.storage.images.names import is_catalog_name

    if re.fullmatch(REFERENCE, text) or (is_catalog_name(text) and not looks_like_file(text)):
        return text
    raise argparse.ArgumentTypeError(
        f"invalid image name {text!r}; import a file first: novacron image import {text}"
    )


def read_keys(text: str) -> list[str]:
    """Return the SSH public keys in *text* or in the file it names, or raise ArgumentError."""
    from novacron.vm.cloud_init.ssh_keys import read_ssh_key

    if _KEY.match(text.strip()):
        return list(_with_source(text.strip().partition(" ")[0], lambda: read_ssh_key(text)))
    path = Path(text).expanduser()
    content = read_file(path, "the SSH key")
    public = path.with_name(f"{path.name}.pub")
    if b"PRIVATE KEY" in content[:4096] and public.is_file():
        content = read_file(public, "the SSH key")
    return list(_with_source(text, lambda: read_ssh_key(content)))


def read_user_data(text: str) -> str:
    """Read and validate the cloud-init user data in the file *text*. Raises ArgumentError."""
    from novacron.vm.cloud_init.windows_user_data import check_any_user_data

    content = read_file(Path(text).expanduser(), "the user data")
    return _with_source(text, lambda: check_any_user_data(content, text))


def _with_source(place: str, read: Callable[[], T]) -> T:
    """Call *read*, converting a validation error to an ArgumentError that names *place*."""
    try:
        return read()
    except VmInvalidError as exc:
        raise ArgumentError(f"{exc.what} in {place}", why=exc.why, remedy=exc.remedy) from exc


def read_file(path: Path, what: str) -> bytes:
    """Read a small file given in an option. Raises ArgumentError if unreadable or too large."""
    try:
        with rights.as_reader(path), path.open("rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
    except OSError as exc:
        why = "no such file" if isinstance(exc, FileNotFoundError) else exc.strerror or ""
    else:
        if len(content) <= MAX_FILE_BYTES:
            return content
        why = f"the file exceeds {MAX_FILE_BYTES // MIB} MiB"
    raise ArgumentError(f"cannot read {what} {path}", why=why, remedy="check the path")


def parse_label(text: str) -> tuple[str, str]:
    """Parse a label such as ``rack=2`` into its name and value."""
    name, equals, value = text.partition("=")
    if not (name.strip() and equals):
        raise argparse.ArgumentTypeError(f"{text!r}: expected LABEL=VALUE, for example rack=2")
    return name.strip(), value.strip()


def read_secret(name: str) -> str:
    """Read a text file, or standard input for -, without a BOM and surrounding space."""
    is_input = name == "-"
    data = sys.stdin.buffer.read(65536) if is_input else read_file(Path(name), "the file")
    if text := read_text(data, f"read {name}").strip():
        return text
    raise ArgumentError(f"{'standard input' if is_input else name} is empty")
