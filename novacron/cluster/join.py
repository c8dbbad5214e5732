"""``novacron join``: what the machine that joins does, before its node runs."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from novacron import documents
from novacron.address import join_address
from novacron.cluster.authority_client import ask
from novacron.cluster.errors import (
    AuthorityUnreachableError,
    JoinAnswerError,
    LivedNodeError,
    NotTheInterfaceError,
    WrongAuthorityError,
)
from novacron.config.schema import Settings
from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory
from novacron.environment.identity import decode_identity, encode_identity, new_node_id
from novacron.errors import NovaCronError
from novacron.lock import DataDirectoryLock
from novacron.record import Record
from novacron.security.errors import CertificateError, RequestRefusedError
from novacron.security.pki import inspection, join_journal, trust_bundle
from novacron.security.pki.join_journal import Asked, Granted
from novacron.security.pki.join_tokens import JoinTokenText
from novacron.security.pki.joined_material import check_granted, read_joined
from novacron.security.pki.ledger import Ledger, key_holders
from novacron.security.pki.names import MOST_NAMES, canonical_name, certificate_names, is_usable
from novacron.security.pki.requests import make_request
from novacron.security.pki.revocations import check_list
from novacron.security.storage import make_directories, read_file, write_file
from novacron.units import NodeId

CLOCKS_APART: Final = 60.0
"""Seconds two clocks may differ before the operator is told."""


class Outcome(Record):
    """A join that has happened."""

    node_id: str
    authority: str
    """Hash of the authority's key."""
    serial: str
    not_after: float
    """Seconds since the epoch."""
    names: tuple[str, ...]
    left_out: tuple[str, ...]
    peer: str
    """``host:port`` of the peer listener of the authority's node; empty where it did not say."""
    set_aside: bool
    """Whether an authority of this node's own lies in ``quarantine/`` now."""
    clocks_apart: float | None
    """Seconds by which the other clock is ahead of this one's, where that is worth a word."""
    node_name: str = ""
    """The name that the token was bound to, for ``system.name``; empty for none."""
    notes: tuple[str, ...] = ()
    """Sentences for the operator, about an earlier node with this host's name or address."""


def join_first(
    directory: DataDirectory,
    settings: Settings,
    addresses: Sequence[tuple[str, int]],
    token: JoinTokenText,
    *,
    path_prefix: str = "",
    names: Sequence[str] = (),
    force: bool = False,
) -> Outcome:
    """:func:`join` at the first of *addresses* where the authority answers; else the first failure."""
    failures: list[NovaCronError] = []
    for address in addresses:
        try:
            return join(
                directory,
                settings,
                address,
                token,
                path_prefix=path_prefix,
                names=names,
                force=force,
            )
        except (AuthorityUnreachableError, NotTheInterfaceError, WrongAuthorityError) as exc:
            failures.append(exc)
    raise failures[0]


def join(
    directory: DataDirectory,
    settings: Settings,
    address: tuple[str, int],
    token: JoinTokenText,
    *,
    path_prefix: str = "",
    names: Sequence[str] = (),
    force: bool = False,
    now: Callable[[], float] = time.time,
) -> Outcome:
    """Have the authority at *address* issue this node's certificate. Blocks.

    Cut short anywhere, the same command goes on where it was: until the answer is on disk the same
    key asks again, and from then on what is left is done by the next command or boot.

    Args:
      names: Host names and addresses beyond those that the configuration tells.
      force: Also where this node's own authority has issued certificates to others, or it has
        joined another authority before.

    Raises:
      LivedNodeError: *force* is needed, or the node's certificates come from outside.
      RequestRefusedError: *names* are too many, or none of a host.
      DataDirectoryBusyError: the node runs.
      CertificateError, StorageFailedError: of what is on this machine.
      See also :func:`novacron.cluster.authority_client.ask`.
    """
    security = settings.security
    if security.certificate or security.ca_certificate or security.private_key:
        raise LivedNodeError(
            "this node does not join an authority",
            why="its certificate comes from outside, as configured",
            remedy="remove security.certificate, private_key and ca_certificate to have a node's "
            "authority issue it",
            key="security.certificate",
        )
    with prepared(directory, "novacron join"):
        had_authority = (directory.pki / "ca.key").exists()
        join_journal.finish(directory)
        done = earlier_outcome(directory, token, now())
        if done is not None:
            return done._replace(set_aside=had_authority)
        _check_no_dependents(directory, token.authority, force, now())
        node_id = identity(directory, settings.system.node_id, now())
        wanted = certificate_names(
            settings.network.listen_address,
            settings.network.advertise_address,
            settings.api.listen_address,
        )
        more = tuple(map(canonical_name, names))
        every = _askable((*wanted, *more))
        asked = _asked(directory, node_id, token)
        key = inspection.load_private_key(
            asked.key.encode(), str(join_journal.journal(directory)), ""
        )
        request = make_request(key, node_id, every)  # type: ignore[arg-type]

        def agree(presented: Sequence[Any]) -> None:
            _check_left(directory, token.authority, presented, force, now())

        answer, authority = ask(
            *address, token, request, now=now, agree=agree, path_prefix=path_prefix
        )
        granted = _granted(asked, answer, authority, address, more, now())
        join_journal.write_granted(directory, granted)
        join_journal.finish(directory)
        done = earlier_outcome(directory, token, now())
        assert done is not None
        notes = answer.get("notes")
        return done._replace(
            set_aside=had_authority,
            clocks_apart=_clocks_apart(answer.get("time"), now()),
            notes=tuple(map(str, notes)) if isinstance(notes, list) else (),
        )


def earlier_outcome(directory: DataDirectory, token: JoinTokenText, now: float) -> Outcome | None:
    """The outcome of an earlier join with *token*, if its certificate is still valid."""
    joined = read_joined(directory)
    if joined is None or (joined.token, joined.authority) != (token.id, token.authority):
        return None
    path = directory.pki / "node.pem"
    try:
        certificate = inspection.load_certificates(path.read_bytes(), str(path))[0]
    except (OSError, CertificateError):
        return None
    not_after = certificate.not_valid_after_utc.timestamp()
    if now >= not_after:
        return None
    return Outcome(
        inspection.node_name(certificate) or "",
        joined.authority,
        f"{certificate.serial_number:x}",
        not_after,
        tuple(inspection.host_names(certificate)),
        joined.left_out,
        joined.peer,
        False,
        None,
        joined.node_name,
    )


@contextlib.contextmanager
def prepared(directory: DataDirectory, command: str) -> Iterator[None]:
    """Keep a node from starting while *command* works, and create the directories that it needs."""
    lock = DataDirectoryLock(directory, command)
    try:
        make_directories(directory)
        fsync_directory(directory.root)
        yield
    finally:
        lock.release()


def _check_left(
    directory: DataDirectory, authority: str, presented: Sequence[Any], force: bool, now: float
) -> None:
    """Refuse to leave a cluster for another. That of an authority which this node's own has certified
    as its successor is the same: it comes back to it."""
    joined = read_joined(directory)
    if force or joined is None or joined.authority == authority:
        return
    path = directory.pki / "ca.pem"
    try:
        roots = inspection.load_certificates(path.read_bytes(), str(path))
    except (OSError, CertificateError):
        roots = []
    for each in (*roots, *presented):
        if inspection.key_hash(each.public_key()) == authority and (
            each in roots or inspection.issued_by(each, roots, (), now)
        ):
            return
    raise LivedNodeError(
        "this node has joined already",
        why=f"it is of the authority {joined.authority[:16]}…, and the token is of {authority[:16]}…",
        remedy="add --force to leave that cluster; its nodes will not know this one any more",
    )


def _check_no_dependents(directory: DataDirectory, authority: str, force: bool, now: float) -> None:
    if not (directory.pki / "ca.key").exists():
        return
    entries = Ledger(directory).read()
    others = {entry.node_id for entry in entries if entry.live(now)}
    with contextlib.suppress(ValueError):
        others.discard(decode_identity(read_file(directory.identity) or b""))
    # The first node rejoins its own cluster, in which voters have the key too.
    holders = others & key_holders(entries, now)
    if any(entry.node_id in holders and entry.authority == authority for entry in entries):
        return
    if others and not force:
        raise LivedNodeError(
            "this node holds an authority that others live by",
            why=f"it has issued certificates to {len(others)} nodes, which nobody could renew or "
            "revoke any more",
            remedy="have the other machines join this one instead; or add --force, which sets the "
            "authority aside in quarantine/",
        )


def identity(directory: DataDirectory, configured: str | None, now: float) -> str:
    """The node's id: the one it has, the *configured* one, or a new one, as at a first boot.

    Raises:
      LivedNodeError: it has another id than the *configured* one.
      CertificateError: the one it has is damaged.
      StorageFailedError: the disk refuses.
    """
    path = directory.identity
    if (data := read_file(path)) is None:
        node_id = NodeId(configured or new_node_id())
        write_file(path, encode_identity(node_id, round(now, 3)))
        return node_id
    try:
        stored = decode_identity(data)
    except ValueError as exc:
        raise CertificateError(
            f"cannot read the node's identity {path}",
            why=str(exc),
            remedy="restore it from a backup, or join with an empty data directory",
            key="system.node_id",
        ) from exc
    if configured is not None and configured != stored:
        raise LivedNodeError(
            f"this data directory belongs to node {stored}",
            why=f"the configuration asks for node {configured}",
            remedy="remove system.node_id, or name an empty data directory",
            key="system.node_id",
        )
    return stored


def _askable(names: Sequence[str]) -> tuple[str, ...]:
    every = tuple(dict.fromkeys(names))
    bad = next((name for name in every if not is_usable(name)), None)
    if bad is not None or len(every) > MOST_NAMES:
        raise RequestRefusedError(
            "this node does not ask for a certificate",
            why=f"{bad[:80]!r} is no host name, nor an address"
            if bad is not None
            else f"it would be for {len(every)} names, and {MOST_NAMES} are the most",
            remedy="correct --names; the certificate needs names for the REST interface alone",
        )
    return every


def _asked(directory: DataDirectory, node_id: str, token: JoinTokenText) -> Asked:
    """The key to ask with: that of an attempt that was cut short, or a new one, which is on disk
    before anybody hears of it."""
    found = join_journal.read_asked(directory)
    if found is not None and (found.node_id, found.authority) == (node_id, token.authority):
        key = found.key
    else:
        key = inspection.private_bytes(inspection.new_key()).decode()
    asked = Asked(node_id, token.authority, key, token.id)
    if asked != found:
        join_journal.write_asked(directory, asked)
    return asked


def _granted(
    asked: Asked,
    answer: dict[str, Any],
    authority: Any,
    address: tuple[str, int],
    names: tuple[str, ...],
    now: float,
) -> Granted:
    """The authority's answer, after every part of it was checked against the token and the key."""
    where = join_address(*address)
    try:
        certificate, offered = str(answer["certificate"]), str(answer["authority"])
        revocations = str(answer["revocations"])
        left_out = tuple(str(name) for name in answer["left_out"])
    except (KeyError, TypeError) as exc:
        raise JoinAnswerError(
            f"cannot understand the answer of {where}",
            why="a part of it is missing",
            remedy="check that both nodes run the same version",
        ) from exc
    bundle = trust_bundle.read(offered.encode(), f"the list of authorities of {where}")
    if bundle is not None:
        # As every node takes it: by the word of the authority that is trusted, here for its token.
        bundle = trust_bundle.check(bundle.block(), [authority], now)
        offered = bundle.pem().decode()
    roots = [
        root
        for root in inspection.load_certificates(offered.encode(), f"the authority of {where}")
        if bundle is not None or inspection.key_hash(root.public_key()) == asked.authority
    ] or [authority]
    issued = f"the certificate that {where} has issued"
    check_granted(certificate.encode(), asked.key.encode(), roots, asked.node_id, issued, now)
    if revocations:
        check_list(revocations.encode(), roots)
    pem = offered if bundle is not None else b"".join(map(inspection.as_pem, roots)).decode()
    peer = str(answer.get("peer") or "")
    if peer.startswith(":"):
        # A node that listens on every address says only its port; the host is the one just reached.
        peer = join_address(address[0], None) + peer
    node_name = str(answer.get("node_name") or "")
    return Granted(
        asked, certificate, pem, revocations, where, now, left_out, names, peer, node_name
    )


def _clocks_apart(said: Any, now: float) -> float | None:
    try:
        apart = documents.from_text(said) - now
    except ValueError:
        return None
    return apart if abs(apart) > CLOCKS_APART else None
