"""The handshake of a link: version, limits, encryption, and the secret of its keys. No I/O.

The initiator's request and the acceptor's response travel in the mutually authenticated session,
each with 32 random bytes. The link's keys derive from both and from a hash of the two messages, so
neither side alone determines them and tampering is detected (docs/reference/amst-protocol.md,
"Keys"). Python's ``ssl`` lacks the TLS exporter (RFC 8446, 7.5), which would replace the random
bytes.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections.abc import Iterator, Mapping
from typing import Any, ClassVar, Final

from novacron.dwcp.errors import LinkRefusedError
from novacron.dwcp.link import MAX_CHUNK_BYTES, MIN_CHUNK_BYTES
from novacron.dwcp.messages import (
    Check,
    Message,
    binary,
    boolean,
    integer,
    list_of,
    nested,
    one_of,
    pack,
    text,
)
from novacron.environment.path import DATACENTER
from novacron.record import Record

V1: Final = 1
V3: Final = 3
MAX_STREAMS: Final = 256
MAX_WINDOW_BYTES: Final = 1 << 40
KNOWN_TRANSPORTS: Final = ("rdma",)
"""Transports besides TCP. Unknown names from a peer are never echoed into the status."""


class RdmaOffer(Message):
    """How to reach an RDMA queue pair; see ``struct nc_rdma_peer``."""

    checks: ClassVar[Mapping[str, Check]] = {
        "gid": binary(16),
        "qpn": integer(0, 0xFFFFFF),
        "psn": integer(0, 0xFFFFFF),
        "rkey": integer(0, 0xFFFFFFFF),
        "slots": integer(2, 1024),
        "slot_bytes": integer(4096, 8 << 20),
        "mtu": integer(256, 65536),
        "address": integer(0, (1 << 64) - 1),
        "lid": integer(0, 65535),
    }
    gid: bytes
    qpn: int
    psn: int
    rkey: int
    slots: int
    slot_bytes: int
    mtu: int
    address: int
    lid: int


class LinkRequest(Message):
    """``amst.link`` request: the initiator's capabilities and preferences."""

    checks: ClassVar[Mapping[str, Check]] = {
        "versions": list_of(integer(1, 255), 8, 1),
        "link": binary(16),
        "random": binary(32),
        "encryption": boolean,
        "mode": one_of("auto", "datacenter", "internet", "hybrid"),
        "max_streams": integer(1, MAX_STREAMS),
        "chunk_bytes": integer(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES),
        "window_bytes": integer(MIN_CHUNK_BYTES, MAX_WINDOW_BYTES),
        "codecs": list_of(text(16), 16, 1),
        "movers": list_of(text(16), 16, 1),
        "congestion": text(16),
    }
    versions: list[int]
    link: bytes
    random: bytes
    encryption: bool
    mode: str
    max_streams: int
    chunk_bytes: int  # the initiator's maximum
    window_bytes: int  # the initiator's receive window
    codecs: list[str]
    movers: list[str]  # transports: tcp, rdma
    congestion: str
    """The initiator's TCP congestion control; empty for the kernel default."""


class LinkResponse(Message):
    """``amst.link`` response: the negotiated parameters and the acceptor's receive window."""

    checks: ClassVar[Mapping[str, Check]] = {
        "version": integer(1, 255),
        "random": binary(32),
        "encryption": boolean,
        "max_streams": integer(1, MAX_STREAMS),
        "chunk_bytes": integer(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES),
        "window_bytes": integer(MIN_CHUNK_BYTES, MAX_WINDOW_BYTES),
        "codecs": list_of(text(16), 16, 1),
        "movers": list_of(text(16), 16, 1),
        "port": integer(1, 65535),
        "congestion": text(16),
        "why": text(512),
    }
    version: int
    random: bytes
    encryption: bool
    max_streams: int
    chunk_bytes: int
    window_bytes: int
    codecs: list[str]
    movers: list[str]
    port: int
    congestion: str
    why: str
    """The downgrades from the request, with reasons; empty if none."""


class LinkClose(Message):
    """``amst.close``: the sender has closed the link."""

    checks: ClassVar[Mapping[str, Check]] = {"link": binary(16), "why": text(256)}
    link: bytes
    why: str


class RdmaRequest(Message):
    """``amst.rdma``: a queue pair of the link's initiator; answered with an :class:`RdmaOffer`."""

    checks: ClassVar[Mapping[str, Check]] = {
        "link": binary(16),
        "stream": integer(1, 0xFFFFFFFF),
        "offer": nested(RdmaOffer),
    }
    link: bytes
    stream: int
    offer: Any


class Capabilities(Record):
    """A node's link capabilities and preferences."""

    versions: tuple[int, ...]  # in order of preference
    encryption: bool
    mode: str
    max_streams: int
    chunk_bytes: int
    window_bytes: int
    movers: tuple[str, ...] = ("tcp",)
    codecs: tuple[str, ...] = ("raw",)
    congestion: str = ""


class LinkParameters(Record):
    """The negotiated parameters of a link, as seen from one end."""

    link_id: bytes
    version: int
    encryption: bool
    max_streams: int
    chunk_bytes: int
    send_window: int
    receive_window: int
    movers: tuple[str, ...]
    codecs: tuple[str, ...]
    congestion: str
    why: str


def build_request(capabilities: Capabilities) -> LinkRequest:
    """Build a link request with a fresh link id and nonce."""
    return LinkRequest(
        versions=list(capabilities.versions),
        link=secrets.token_bytes(16),
        random=secrets.token_bytes(32),
        encryption=capabilities.encryption,
        mode=capabilities.mode,
        max_streams=capabilities.max_streams,
        chunk_bytes=capabilities.chunk_bytes,
        window_bytes=capabilities.window_bytes,
        codecs=list(capabilities.codecs),
        movers=list(capabilities.movers),
        congestion=capabilities.congestion,
    )


def build_response(request: LinkRequest, capabilities: Capabilities, *, port: int) -> LinkResponse:
    """Negotiate a link request; raise LinkRefusedError if no version or codec is shared."""
    version = next((v for v in capabilities.versions if v in request.versions), None)
    if version is None:
        raise LinkRefusedError(
            "no common transport protocol version",
            why=f"the initiator offered {_format_versions(request.versions)}, the acceptor supports {_format_versions(capabilities.versions)}",
            remedy="check dwcp.amst.protocol on both nodes",
            key="dwcp.amst.protocol",
        )
    codecs = [codec for codec in capabilities.codecs if codec in request.codecs]
    if not codecs:
        raise LinkRefusedError("the nodes have no compression codec in common")
    movers = [transport for transport in capabilities.movers if transport in request.movers] or [
        "tcp"
    ]
    encryption = _should_encrypt(
        request.encryption, request.mode, capabilities.encryption, capabilities.mode
    )
    return LinkResponse(
        version=version,
        random=secrets.token_bytes(32),
        encryption=encryption,
        max_streams=min(request.max_streams, capabilities.max_streams),
        chunk_bytes=min(request.chunk_bytes, capabilities.chunk_bytes),
        window_bytes=capabilities.window_bytes,
        codecs=codecs,
        movers=movers,
        port=port,
        congestion=capabilities.congestion,
        why="; ".join(_describe_downgrades(request, capabilities, version, encryption)),
    )


def _describe_downgrades(
    request: LinkRequest, capabilities: Capabilities, version: int, encryption: bool
) -> Iterator[str]:
    """Yield a description of each negotiated downgrade, worded for display on both nodes."""
    if version < max(request.versions):
        yield f"version {version}: the acceptor supports no newer version"
    elif version < max(capabilities.versions):
        yield f"version {version}: the initiator supports no newer version"
    if encryption and not (request.encryption and capabilities.encryption):
        if request.encryption or capabilities.encryption:
            side = "initiator" if request.encryption else "acceptor"
            yield f"encrypted: the {side} requires encryption"
        else:
            side = "initiator" if request.mode != DATACENTER else "acceptor"
            yield f"encrypted: the {side} is not in datacenter mode"
    for transport in sorted({*request.movers, *capabilities.movers} - {"tcp"}):
        if transport not in capabilities.movers and transport in KNOWN_TRANSPORTS:
            yield f"no {transport}: unavailable on the acceptor"
        elif transport not in request.movers:
            yield f"no {transport}: unavailable on the initiator"
    for what, initiator_limit, acceptor_limit in (
        ("streams", request.max_streams, capabilities.max_streams),
        ("bytes per chunk", request.chunk_bytes, capabilities.chunk_bytes),
    ):
        if initiator_limit != acceptor_limit:
            side = "initiator" if initiator_limit < acceptor_limit else "acceptor"
            yield f"at most {min(initiator_limit, acceptor_limit)} {what}: the {side}'s limit"


def initiator_agreement(request: LinkRequest, response: LinkResponse) -> LinkParameters:
    """Validate a link response against its request; raise LinkRefusedError on a mismatch."""
    fault = ""
    if response.version not in request.versions:
        fault = f"the peer chose version {response.version}, which was not offered"
    elif not response.encryption and (request.encryption or request.mode != DATACENTER):
        fault = "the peer disabled encryption"
    elif response.chunk_bytes > request.chunk_bytes or response.max_streams > request.max_streams:
        fault = "the peer exceeded the requested chunk size or stream count"
    elif not set(response.codecs) <= set(request.codecs):
        fault = "the peer chose a codec that was not offered"
    elif not set(response.movers) <= {*request.movers, "tcp"}:
        fault = "the peer chose a transport that was not offered"
    if fault:
        raise LinkRefusedError("the peer's link response does not match the request", why=fault)
    return _build_link_parameters(
        request, response, response.window_bytes, request.window_bytes, response.congestion
    )


def acceptor_agreement(request: LinkRequest, response: LinkResponse) -> LinkParameters:
    """Return the negotiated link parameters as seen by the accepting node."""
    return _build_link_parameters(
        request, response, request.window_bytes, response.window_bytes, request.congestion
    )


def _build_link_parameters(
    request: LinkRequest,
    response: LinkResponse,
    send_window: int,
    receive_window: int,
    congestion: str,
) -> LinkParameters:
    return LinkParameters(
        link_id=request.link,
        version=response.version,
        encryption=response.encryption,
        max_streams=response.max_streams,
        chunk_bytes=response.chunk_bytes,
        send_window=max(send_window, response.chunk_bytes),
        receive_window=max(receive_window, response.chunk_bytes),
        movers=tuple(response.movers),
        codecs=tuple(response.codecs),
        congestion=congestion,
        why=response.why,
    )


def initial_streams(configured: int, mode: str, *, same_host: bool) -> int:
    """Return a link's initial stream count: *configured*, or if 0 a default for *mode*."""
    if configured:
        return configured
    if same_host:
        return 1
    return 4 if mode == DATACENTER else 8


def _should_encrypt(
    initiator_on: bool, initiator_mode: str, acceptor_on: bool, acceptor_mode: str
) -> bool:
    """Return whether to encrypt: always, unless both nodes disable it in datacenter mode."""
    both_off = not initiator_on and not acceptor_on
    return not (both_off and initiator_mode == acceptor_mode == DATACENTER)


def _format_versions(versions: Any) -> str:
    return ", ".join(map(str, versions))


def link_secret(request: LinkRequest, response: LinkResponse) -> bytearray:
    """Derive the link's 32-byte secret, which the caller must :func:`wipe`.

    HKDF-Extract (RFC 5869) of both nonces, salted with a hash of the request and response.
    """
    salt = hashlib.sha256(pack(request) + pack(response)).digest()
    material = bytearray(request.random + response.random)
    try:
        return bytearray(hmac.new(salt, material, hashlib.sha256).digest())
    finally:
        wipe(material)


def link_context(link_id: bytes, initiator: str, acceptor: str) -> bytes:
    """Return the key derivation context: SHA-256 of the link id and both node ids.

    Node ids are used rather than certificates, which can be renewed while a link is open.
    """
    return hashlib.sha256(link_id + initiator.encode() + b"\0" + acceptor.encode()).digest()


def wipe(secret: bytearray) -> None:
    """Overwrite a secret with zeros."""
    secret[:] = bytes(len(secret))
