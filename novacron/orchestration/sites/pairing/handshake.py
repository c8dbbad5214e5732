"""Turns a connection into a session between two sites.

TLS only encrypts, and proves that the accepting node has the key of its certificate. Then:

1. The accepting node sends a greeting, with a nonce and the signed lists of its CAs.
2. The dialling node verifies that certificate. Only then does it send its own, with a signature
   over the pairing, the nonce and the accepting node's key, which no other listener can pass on.
3. The accepting node sends its verdict, and the peer protocol begins.

Mutual TLS could not do this: a site that was cut off must learn of new CAs before it verifies, and
a TLS alert cannot say that the clocks differ.
"""

from __future__ import annotations

import contextlib
import hmac
import logging
import secrets
from collections.abc import AsyncIterator, Callable
from typing import Final, TypeVar

import trio
from pydantic import ValidationError

from novacron.errors import NetworkError, NovaCronError
from novacron.network.errors import TlsError
from novacron.network.tcp_tls import TlsDialer, TlsIncoming, TlsStream
from novacron.orchestration.frame.peer_calls import PeerMessage
from novacron.orchestration.frame.records.pairings import Pairing, PartnerTrust
from novacron.orchestration.sites.pairing import trust as trusting
from novacron.orchestration.sites.pairing.credentials import Credentials, is_signed_by, sign
from novacron.orchestration.sites.pairing.errors import (
    SiteRefusedError,
    SiteRevokedError,
    SiteUnreachableError,
    cause_of,
    failure_of,
)
from novacron.orchestration.sites.pairing.messages import (
    Authorities,
    Claim,
    Greeting,
    Verdict,
)
from novacron.orchestration.sites.pairing.store import PairingStore
from novacron.orchestration.sites.pairing.tokens import SiteToken, hash_secret
from novacron.orchestration.sites.pairing.trust import ForeignNode
from novacron.parsing.address import join_address, split_address
from novacron.record import Record
from novacron.security import AuditLog
from novacron.security.pki import inspection

log = logging.getLogger("novacron.sites")

TIMEOUT_SECONDS: Final = 20.0
MAX_MESSAGE_BYTES: Final = 256 * 1024
_SIGNATURE_CONTEXT: Final = "novacron: a node dials a paired site"
_NOT_A_SITE: Final = "check that the address leads to the port `sites.port` of the other site"

Message = TypeVar("Message", bound=PeerMessage)


class Contact(Record):
    """An authenticated connection, whose receiver must close it."""

    stream: TlsStream
    node: ForeignNode


class Handshakes:
    """*is_own_node* says whether an id belongs to a node of this cluster."""

    def __init__(
        self,
        credentials: Credentials,
        store: PairingStore,
        audit: AuditLog,
        is_own_node: Callable[[str], bool],
    ) -> None:
        self._credentials = credentials
        self._store = store
        self._audit = audit
        self._is_own_node = is_own_node
        self.refusals: dict[str, str] = {}
        """By wire id, why this node last refused a node that dialled it."""

    async def dial(self, pairing: Pairing, address: str) -> Contact:
        """Connect to a paired site. Raises NetworkError, SiteRefusedError or CertificateError."""
        contact, trust = await self._dial(
            address, pairing.wire_id, "", lambda offered: self._store.trust(pairing)
        )
        self._store.learn(pairing, trust)
        return contact

    async def join(self, token: SiteToken, address: str) -> PartnerTrust:
        """Redeem a token, and return whom to trust from now on. Raises as :meth:`dial`."""

        def pinned(offered: Authorities) -> PartnerTrust:
            # The token knows nothing of what has been revoked or retired since its first use.
            if (joined := self._find(token.wire_id)) is not None and joined.trust.roots:
                return self._store.trust(joined)
            trust = trusting.first_trust(offered, token.root_hashes)
            if not trust.roots:
                raise SiteRefusedError(
                    f"the cluster at {address} did not make the token",
                    why="it has another CA",
                    remedy="check the address, or run `novacron site add` there again",
                )
            return trust.model_copy(update={"roots_number": token.roots_number})

        contact, trust = await self._dial(address, token.wire_id, token.secret, pinned)
        await contact.stream.aclose()
        return trust

    async def _dial(
        self,
        address: str,
        wire_id: str,
        secret: str,
        trust_for: Callable[[Authorities], PartnerTrust],
    ) -> tuple[Contact, PartnerTrust]:
        self._credentials.check_not_revoked()
        own = await self._credentials.current()
        async with _in_time(address), contextlib.AsyncExitStack() as undo:
            try:
                stream = await TlsDialer(lambda: own.client_context).dial(*split_address(address))
                undo.push_async_callback(stream.aclose)
                greeting = await _receive(stream, Greeting)
            except TlsError as exc:
                raise _not_a_site_error(address) from exc
            now = self._credentials.now()
            trust = trusting.follow_rotations(
                trust_for(greeting.authorities), greeting.authorities, now
            )
            try:
                certificate = inspection.load_der(stream.peer_certificate)
            except inspection.X509_ERRORS as exc:
                raise _not_a_site_error(address) from exc
            node = self._unless_own(trusting.identify(trust, certificate, greeting, now))
            text = _signed_text(wire_id, greeting, inspection.key_hash(certificate.public_key()))
            claim = Claim(
                chain=own.chain,
                authorities=await self._credentials.authorities(),
                time=now,
                wire_id=wire_id,
                signature=sign(own.key, text).hex(),
                secret=secret,
            )
            await _send(stream, claim)
            if (refusal := (await _receive(stream, Verdict)).refusal) is not None:
                why = f"{refusal.what}: {refusal.why}" if refusal.why else refusal.what
                kind = SiteRevokedError if refusal.kind == "revoked" else SiteRefusedError
                raise kind(f"{address} refused the connection", why=why, remedy=refusal.remedy)
            undo.pop_all()
        return Contact(stream, node), trust

    async def accept(
        self, connection: trio.socket.SocketType, host: str, port: int
    ) -> tuple[Pairing, Contact] | None:
        """Authenticate a connection to the site port, or close it and return None.

        A connection that redeems a token is closed too: its site has yet to record the pairing.
        """
        address = join_address(host, port)
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(connection.close)
            try:
                async with _in_time(address):
                    own = await self._credentials.current()
                    incoming = TlsIncoming(connection, (host, port), lambda: own.server_context)
                    stream = await incoming.handshake(anonymous=True)
                    undo.push_async_callback(stream.aclose)
                    greeting = Greeting(
                        chain=own.chain,
                        authorities=await self._credentials.authorities(),
                        time=self._credentials.now(),
                        nonce=secrets.token_hex(32),
                    )
                    await _send(stream, greeting)
                    claim = await _receive(stream, Claim)
                    key_hash = inspection.key_hash(own.key.public_key())
                    try:
                        pairing, node = await self._admit(claim, greeting, key_hash, address)
                    except NovaCronError as exc:
                        await _send(stream, Verdict(refusal=failure_of(exc)))
                        await self._record_refusal(claim, address, exc)
                        raise
                    await _send(stream, Verdict())
            except NovaCronError as exc:
                # Only info: anyone who reaches the port can cause these.
                log.info("site handshake with %s failed: %s", address, cause_of(exc))
                return None
            self.refusals.pop(claim.wire_id, None)
            if claim.secret:
                return None
            undo.pop_all()
        return pairing, Contact(stream, node)

    async def _admit(
        self, claim: Claim, greeting: Greeting, key_hash: str, address: str
    ) -> tuple[Pairing, ForeignNode]:
        self._credentials.check_not_revoked()
        certificate = trusting.load_chain(claim.chain)[0]
        text = _signed_text(claim.wire_id, greeting, key_hash)
        if not is_signed_by(certificate, text, bytes.fromhex(claim.signature)):
            raise SiteRefusedError("the node's signature is invalid")
        pairing = self._find(claim.wire_id)
        if pairing is None:
            raise _unknown_pairing_error()
        now = self._credentials.now()
        if pairing.state == "invited":
            trust = trusting.first_trust(claim.authorities)
            self._check_token(pairing, claim, trust, now)
            self._unless_own(trusting.identify(trust, certificate, claim, now))
            pairing = await self._redeem(pairing, trust, address)
        elif claim.secret and not _shares_a_root(pairing.trust, claim.authorities):
            raise SiteRefusedError(
                "the token was already used by another cluster",
                remedy="if you did not use it, run `novacron site revoke` where it was made",
            )
        trust = trusting.follow_rotations(self._store.trust(pairing), claim.authorities, now)
        node = self._unless_own(trusting.identify(trust, certificate, claim, now))
        if pairing.state == "revoked":
            raise partner_revoked_error()
        self._store.learn(pairing, trust)
        return pairing, node

    def _find(self, wire_id: str) -> Pairing | None:
        return next((one for one in self._store.all() if one.wire_id == wire_id), None)

    def _check_token(self, pairing: Pairing, claim: Claim, trust: PartnerTrust, now: float) -> None:
        if not hmac.compare_digest(hash_secret(claim.secret), pairing.token_hash):
            raise _unknown_pairing_error()
        if now >= pairing.token_expires_at:
            raise SiteRefusedError(
                "the token has expired", remedy="run `novacron site add` again where it was made"
            )
        refuse_shared_ca(trusting.root_hashes(trust), self._credentials.root_hashes)

    async def _redeem(self, invited: Pairing, trust: PartnerTrust, address: str) -> Pairing:
        """Bind the token to the first site that brings it; the caller verifies that it is this."""
        changes = {"state": "paired", "trust": trust, "paired_at": self._credentials.now()}

        def bind(now: Pairing | None) -> Pairing:
            if now is None or now.wire_id != invited.wire_id:
                raise _unknown_pairing_error()
            return now.model_copy(update=changes) if now.state == "invited" else now

        pairing = await self._store.update(invited.name, bind)
        assert pairing is not None
        if pairing.paired_at == changes["paired_at"]:
            await self._audit.append(
                action="site.pair",
                actor=f"site:{pairing.name}",
                target=pairing.name,
                outcome="success",
                source=address,
                details={"authorities": " ".join(trusting.root_hashes(trust))},
            )
        return pairing

    def _unless_own(self, node: ForeignNode) -> ForeignNode:
        # Links are measured by node id, so a partner could spoil the predictions for that node.
        if self._is_own_node(node.id):
            raise SiteRefusedError(
                f"both sites have a node with the id {node.id}",
                remedy="do not copy a data directory or system.node_id from one site to the other",
            )
        return node

    async def _record_refusal(self, claim: Claim, address: str, error: NovaCronError) -> None:
        pairing = self._find(claim.wire_id)
        if pairing is not None:
            self.refusals[claim.wire_id] = f"refused {address}: {error}"
        details = {"reason": error.code, "why": cause_of(error)[:300]}
        target = pairing.name if pairing else "unknown"
        await self._audit.append_denied("site.session", "anonymous", target, address, details)


def refuse_shared_ca(theirs: list[str] | tuple[str, ...], ours: tuple[str, ...]) -> None:
    if not set(theirs).isdisjoint(ours):
        raise SiteRefusedError(
            "cannot pair a cluster with itself",
            why="both sides trust the same CA, so the nodes of one could join the other",
            remedy="run `novacron site join` on the other cluster, which needs a CA of its own",
        )


def partner_revoked_error() -> SiteRevokedError:
    return SiteRevokedError(
        "the other site has revoked the pairing",
        remedy="to pair again, use `novacron site add NAME --again` and `novacron site join NAME --again`",
    )


def _shares_a_root(trust: PartnerTrust, offered: Authorities) -> bool:
    return bool(trusting.first_trust(offered, trusting.root_hashes(trust)).roots)


def _unknown_pairing_error() -> SiteRefusedError:
    return SiteRefusedError(
        "the pairing is unknown there",
        why="its token was revoked or replaced, or that site has lost its cluster state",
        remedy="pair again, with a new token of `novacron site add`",
    )


def _not_a_site_error(address: str) -> SiteUnreachableError:
    return SiteUnreachableError(f"{address} does not speak the site protocol", remedy=_NOT_A_SITE)


def _signed_text(wire_id: str, greeting: Greeting, key_hash: str) -> bytes:
    parts = (_SIGNATURE_CONTEXT, key_hash, greeting.nonce.encode().hex(), wire_id)
    return "\0".join(parts).encode()


@contextlib.asynccontextmanager
async def _in_time(address: str) -> AsyncIterator[None]:
    with trio.move_on_after(TIMEOUT_SECONDS) as scope:
        yield
    if scope.cancelled_caught:
        raise SiteUnreachableError(
            f"no response from {address}", why=f"timed out after {TIMEOUT_SECONDS:g} s"
        )


async def _send(stream: TlsStream, message: PeerMessage) -> None:
    data = message.model_dump_json().encode()
    await stream.send_all(len(data).to_bytes(4) + data)


async def _receive(stream: TlsStream, kind: type[Message]) -> Message:
    """Read one message. The sides take turns, so nothing follows it."""
    data = bytearray()
    while len(data) < 4 or len(data) < 4 + int.from_bytes(data[:4]):
        if len(data) >= 4 and int.from_bytes(data[:4]) > MAX_MESSAGE_BYTES:
            raise _not_a_site_error(stream.peer_address)
        if not (more := await stream.receive_some()):
            raise NetworkError(f"{stream.peer_address} closed the connection", remedy=_NOT_A_SITE)
        data += more
    try:
        return kind.model_validate_json(data[4:])
    except ValidationError as exc:
        raise _not_a_site_error(stream.peer_address) from exc
