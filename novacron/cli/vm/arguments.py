"""Parsers for the arguments of ``novacron vm``: ports, keys, files, names."""

from __future__ import annotations

import argparse
import ipaddress
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from novacron import rights
from novacron.cli.storage.upload import REFERENCE
from novacron.cli.stored import ArgumentError
from novacron.text import seconds
from novacron.units import MIB
from novacron.vm.settings import MAX_REPLICATION_INTERVAL_SECONDS, NAME_PATTERN

T = TypeVar("T")

_PUBLISH = re.compile(
    r"(?:(?P<address>\[[^\]]*\]|[^:\[\]]*):)?(?P<host>[0-9]+):(?P<guest>[0-9]+)(?:/(?P<protocol>\w+))?"
)
_PUBLISH_EXAMPLES = "write HOST:GUEST, for example 8080:80, 0.0.0.0:8080:80 or 5353:53/udp"
_KEY = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s")
_LONGEST = 4 * MIB


def publish(text: str) -> list[dict[str, Any]]:
    """The ports of ``8080:80``, ``0.0.0.0:8443:443``, ``[::1]:53:53/udp`` or several with commas; none of
    ``none``; for argparse."""
    if text.strip().lower() == "none":
        return []
    return [_published(one) for one in re.split(r"[,;\s]+", text.strip(" ,;"))]


def _published(text: str) -> dict[str, Any]:
    match = _PUBLISH.fullmatch(text)
    if match is None:
        hint = _PUBLISH_EXAMPLES
        if re.fullmatch("[0-9]+", text):
            hint = f"write {text}:{text} for the same port on both sides, or 8080:{text}"
        raise argparse.ArgumentTypeError(f"{text!r} is no published port: {hint}")
    protocol = (match["protocol"] or "tcp").lower()
    if protocol not in ("tcp", "udp"):
        raise argparse.ArgumentTypeError(f"{text!r}: a port is /tcp or /udp")
    host, guest = int(match["host"]), int(match["guest"])
    for port in (host, guest):
        if not 1 <= port <= 65535:
            raise argparse.ArgumentTypeError(
                f"{text!r}: {port} is no port; they go from 1 to 65535"
            )
    return {
        "protocol": protocol,
        "host_address": _address(text, match["address"]),
        "host_port": host,
        "guest_port": guest,
    }


def _address(text: str, address: str | None) -> str:
    if not address or address == "localhost":
        return "127.0.0.1"
    if address == "*":
        return "0.0.0.0"
    try:
        return str(ipaddress.ip_address(address.strip("[]")))
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"{text!r}: {address} is no IP address of the host; {_PUBLISH_EXAMPLES}"
        ) from None


def ready(text: str) -> str:
    """``started``, ``agent`` or ``tcp:PORT``; for argparse."""
    typed = text.strip().lower()
    if typed in ("started", "agent"):
        return typed
    match = re.fullmatch(r"tcp:([0-9]{1,5})", typed)
    if match is None or not 1 <= int(match[1]) <= 65535:
        raise argparse.ArgumentTypeError(f"{text!r}: write started, agent, or tcp:22 for a port")
    return typed


def interval(text: str) -> int:
    """Seconds of ``5m``, and 0 of ``off``; for argparse."""
    if text.strip().lower() in ("off", "no", "none", "never", "0"):
        return 0
    found = seconds(text)
    if found is None or not 1 <= found <= MAX_REPLICATION_INTERVAL_SECONDS:
        raise argparse.ArgumentTypeError(
            f"{text!r}: write a time from 1s to 7d with its unit, for example 5m, or off"
        )
    return round(found)


def name(text: str) -> str:
    """A name for something new; for argparse."""
    if re.fullmatch(NAME_PATTERN, text):
        return text
    near = re.sub(r"[^A-Za-z0-9.]+", "-", text)[:63].strip("-.")
    example = f", for example {near}" if near else ""
    raise argparse.ArgumentTypeError(
        f"{text!r} is no name: take letters, digits, - and dots, 63 at most{example}"
    )


def image_name(text: str) -> str:
    """The name of an image that the node has; for argparse."""
    if re.fullmatch(REFERENCE, text):
        return text
    raise argparse.ArgumentTypeError(
        f"{text!r} is no image's name; a file is imported first: novacron image import {text}"
    )


def read_keys(text: str) -> list[str]:
    """The public keys that *text* is, or that are in the file of that name.

    Raises:
      ArgumentError: there are none.
    """
    from novacron.vm.cloud_init.ssh_keys import read_ssh_key

    if _KEY.match(text.strip()):
        return list(_judged(text.strip().partition(" ")[0], lambda: read_ssh_key(text)))
    path = Path(text).expanduser()
    content = read_file(path, "the SSH key")
    public = path.with_name(f"{path.name}.pub")
    if b"PRIVATE KEY" in content[:4096] and public.is_file():
        content = read_file(public, "the SSH key")
    return list(_judged(text, lambda: read_ssh_key(content)))


def read_user_data(text: str) -> str:
    """The file *text*, as cloud-init wants it.

    Raises:
      ArgumentError: it cannot be read, or cloud-init would not take it.
    """
    from novacron.vm.cloud_init.seed import check_user_data

    content = read_file(Path(text).expanduser(), "the user data")
    return _judged(text, lambda: check_user_data(content))


def _judged(place: str, read: Callable[[], T]) -> T:
    """The result of *read*; where it refuses, with the *place* that it read."""
    from novacron.vm.errors import VmInvalidError

    try:
        return read()
    except VmInvalidError as exc:
        raise ArgumentError(f"{exc.what} in {place}", why=exc.why, remedy=exc.remedy) from exc


def read_file(path: Path, what: str) -> bytes:
    """A small file that an option names.

    Raises:
      ArgumentError: it cannot be read, or is no small one.
    """
    try:
        with rights.reading(path), path.open("rb") as file:
            content = file.read(_LONGEST + 1)
    except OSError as exc:
        why = "there is no such file" if isinstance(exc, FileNotFoundError) else exc.strerror or ""
    else:
        if len(content) <= _LONGEST:
            return content
        why = f"it is longer than {_LONGEST // MIB} MiB"
    raise ArgumentError(f"cannot read {what} {path}", why=why, remedy="check the path")


def label(text: str) -> tuple[str, str]:
    """``rack=2``; for argparse."""
    name, equals, value = text.partition("=")
    if not (name.strip() and equals):
        raise argparse.ArgumentTypeError(f"{text!r}: write LABEL=VALUE, for example rack=2")
    return name.strip(), value.strip()
