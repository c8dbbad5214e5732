"""Issuing and revoking other nodes' certificates, on a node that holds the CA key.

Every method blocks, on disk and on arithmetic, and may be called from several threads and processes
at once: what is decided together is decided under the ledger's lock.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence

from cryptography import x509

from novacron import documents
from novacron.config.schema import SecuritySettings
from novacron.data_directory import DataDirectory
from novacron.record import Record
from novacron.security.errors import (
    JoinConflictError,
    NotAuthorityError,
    RequestRefusedError,
    RevocationListError,
    TokenLimitError,
    TokenNotFoundError,
)
from novacron.security.keys.keyring import Keyring
from novacron.security.pki import inspection, key_files
from novacron.security.pki.authority import Authority
from novacron.security.pki.authority_copy import AuthorityCopy
from novacron.security.pki.join_tokens import JoinTokens
from novacron.security.pki.ledger import Issued, Ledger
from novacron.security.pki.names import LOOPBACK, canonical_name
from novacron.security.pki.requests import Request, check_request, make_request, refused
from novacron.security.pki.revocations import (
    RevocationList,
    Revocations,
    Revoked,
    check_list,
    list_builder,
)
from novacron.security.storage import read_file

MOST_A_DAY = 12
"""Certificates for one node in a day. One that renews more often than it must is slowed down here,
before it fills the list."""
MOST_ISSUED = 20_000
"""Entries of the ledger, 1.5 KiB each and rewritten with each new one."""
_ATTEMPTS = 3
_LONGEST_VALIDITY = 825 * 86400.0
"""Seconds; the most that security.certificate_days allows."""
_SERIAL = re.compile(r"[0-9a-f]{24,39}|[1-7][0-9a-f]{39}")
"""Long enough to be meant as one, and of no more than the 159 bits that a list can hold (RFC 5280
allows 20 bytes with a sign)."""
_REASONS = {
    "unspecified": "unspecified",
    "key-compromise": "keyCompromise",
    "superseded": "superseded",
    "cessation-of-operation": "cessationOfOperation",
    "privilege-withdrawn": "privilegeWithdrawn",
}
"""The reasons for a revocation (RFC 5280 5.3.1, those that fit a node)."""


class Grant(Record):
    """A certificate that was issued, and what its holder needs beside it."""

    node_id: str
    serial: str
    certificate: str
    """PEM; behind it the handover, where the authority's key was replaced lately."""
    authority: str
    """PEM of every authority that is trusted; behind it the bundle that lists them, if there is
    one."""
    not_after: float
    """Seconds since the epoch."""
    left_out: tuple[str, ...]
    """Names that were asked for and are another node's."""
    node_name: str = ""
    """The name that the join token was bound to."""


def check_holds_authority(directory: DataDirectory, settings: SecuritySettings) -> None:
    """Raise NotAuthorityError unless the node holds an authority that others can join."""
    joined = (directory.pki / "joined.json").exists()
    has_key = key_files.copies(directory) if joined else (directory.pki / "ca.key").exists()
    if settings.certificate is not None or not has_key:
        raise NotAuthorityError(
            "this node issues and revokes nothing",
            why="it does not hold the authority's key",
            remedy="run this on a voter or the first node: `novacron cluster status` lists the nodes "
            "that hold the CA key",
        )


class Issuer:
    """For the node *node_id*. Every method raises NotAuthorityError where it holds no authority."""

    def __init__(
        self,
        directory: DataDirectory,
        settings: SecuritySettings,
        keyring: Keyring,
        tokens: JoinTokens,
        revocations: Revocations,
        node_id: str,
        *,
        now: Callable[[], float] = time.time,
    ) -> None:
        self.directory = directory
        self.settings = settings
        self.tokens = tokens
        self._revocations = revocations
        self.node_id = node_id
        self.now = now
        self.has_joined = (directory.pki / "joined.json").exists()
        kind = AuthorityCopy if self.has_joined else Authority
        self.authority = kind(directory, keyring, settings.ca_days)
        self.ledger = Ledger(directory, now=now)

    # --- Issue ----------------------------------------------------------------------------------

    def join(self, token: str, request: bytes, supersedes: Collection[str] = ()) -> Grant:
        """A certificate for the key of *request*, for which the join token with the id *token* is
        used up. The same request again, while the token lives, has the same answer.

        Args:
          supersedes: Ids of nodes that the applicant replaces. They are revoked, which frees their names.

        Raises:
          RequestRefusedError: of the request, see :func:`~novacron.security.pki.requests.check_request`.
          JoinConflictError: the node's id is another key's.
          JoinTokenError: of the token, see :meth:`JoinTokens.claim_blocking`.
          StorageFailedError: the disk refuses.
        """
        check_holds_authority(self.directory, self.settings)
        asked = check_request(request)
        with self.ledger.changing() as entries:
            for entry in entries:
                if (
                    entry.token == token
                    and (entry.key, entry.node_id) == (asked.key_hash, asked.node_id)
                    and entry.live(self.now())
                ):
                    # Its answer was lost on the way. The token is looked at again all the same.
                    self.tokens.claim_blocking(token, asked.node_id, asked.key_hash)
                    return self._grant(entry, asked)
            self._check_key(asked, entries)
            self._check_id(asked, entries, token)
            self._check_room(asked, entries)
            # Used up before anything is issued: a crash between the two leaves a token that its key,
            # and no other, can use again.
            claimed = self.tokens.claim_blocking(token, asked.node_id, asked.key_hash)
            if supersedes:
                old = [entry.serial for entry in entries if entry.node_id in supersedes]
                why = Revoked(self.now(), _REASONS["superseded"])
                entries = self._revoke(entries, dict.fromkeys(old, why), whole_node=True)
            return self._issue(asked, entries, token, claimed.node_name)

    def renew(self, node_id: str, serial: str, request: bytes) -> Grant:
        """A new certificate for node *node_id*, which has shown that it is that node with the
        certificate of the *serial*. Each renewal is for a new key: for one that has a certificate
        the answer is that one, so that a request which somebody repeats costs nothing.

        Raises:
          RequestRefusedError: of the request, or the certificate it was shown with is revoked.
          StorageFailedError: the disk refuses.
        """
        check_holds_authority(self.directory, self.settings)
        asked = check_request(request)
        if asked.node_id != node_id:
            raise refused(f"it is for node {asked.node_id}, and node {node_id} asks")
        with self.ledger.changing() as entries:
            now = self.now()
            revoked = {entry.serial for entry in entries if entry.revoked is not None}
            if serial in revoked or self._revocations.find(serial) is not None:
                raise refused("the certificate it was shown with is revoked")
            self._check_key(asked, entries)
            for entry in reversed(entries):
                if (
                    entry.key == asked.key_hash
                    and entry.live(now)
                    and self._by_present_authority(entry)
                ):
                    return self._grant(entry, asked)
            self._check_room(asked, entries)
            bound = [entry.node_name for entry in entries if entry.node_id == node_id]
            return self._issue(asked, entries, None, bound[-1] if bound else "")

    def renew_own(self, names: Sequence[str]) -> tuple[bytes, Grant]:
        """A new private key (PEM) and certificate for this node, a voter. Raises as :meth:`renew`."""
        key, serial = inspection.new_key(), f"{self.own_certificate().serial_number:x}"
        grant = self.renew(self.node_id, serial, make_request(key, self.node_id, names))
        return inspection.private_bytes(key), grant

    def _by_present_authority(self, entry: Issued) -> bool:
        """Whether the authority that issues now has issued it."""
        bundle = self.authority.bundle()
        return bundle is None or (entry.authority or bundle.cluster) == self.authority.hashes()[0]

    def _check_key(self, asked: Request, entries: Sequence[Issued]) -> None:
        for entry in entries:
            if entry.key != asked.key_hash:
                continue
            if entry.revoked is not None:
                raise RequestRefusedError(
                    "the certificate request is refused",
                    why="a certificate for its key was revoked",
                    remedy="have the node make another key: move its pki/joining.json away and run "
                    "`novacron join` again",
                )
            if entry.node_id != asked.node_id:
                raise JoinConflictError(
                    "the certificate request is refused",
                    why=f"its key is that of node {entry.node_id}",
                    remedy="give each node a data directory of its own; copies share their keys",
                )

    def _check_id(self, asked: Request, entries: Sequence[Issued], token: str) -> None:
        if asked.node_id == self.node_id:
            raise JoinConflictError(
                f"node {asked.node_id} cannot join itself",
                why="the data directory that joins has this node's id: it is a copy of this one's",
                remedy="start from an empty data directory",
                key="system.node_id",
            )
        bound = found.node_id if (found := self.tokens.find(token)) else None
        for entry in entries:
            if (
                entry.node_id == asked.node_id
                and entry.key != asked.key_hash
                and entry.live(self.now())
                and bound != asked.node_id
            ):
                raise JoinConflictError(
                    f"there is a node {asked.node_id} already",
                    why=f"it has the certificate {entry.serial}, valid until "
                    f"{documents.to_text(entry.not_after)}, with another key",
                    remedy="if it is that node, set up anew, make its token with `novacron token "
                    f"create --role node --node-id {asked.node_id}`; if it is a copy, give it a "
                    "data directory of its own",
                    key="system.node_id",
                )

    def _check_room(self, asked: Request, entries: Sequence[Issued]) -> None:
        yesterday = self.now() - 86400.0
        lately = sum(
            entry.node_id == asked.node_id and entry.issued > yesterday for entry in entries
        )
        what = "no more certificates are issued"
        if lately >= MOST_A_DAY:
            why = f"node {asked.node_id} has had {lately} in the last 24 hours"
            raise TokenLimitError(what, why=why, remedy="find out why it asks so often")
        if len(entries) >= MOST_ISSUED:
            why = f"there are {len(entries)} on record"
            raise TokenLimitError(what, why=why, remedy="wait until some have expired for 30 days")

    def _issue(
        self, asked: Request, entries: list[Issued], token: str | None, node_name: str
    ) -> Grant:
        if node_name:
            every = dict.fromkeys((*asked.names, canonical_name(node_name)))
            asked = asked._replace(names=tuple(every))
        holder = asked.node_id == self.node_id
        days, backdate = self.settings.certificate_days, self.settings.clock_tolerance
        names, now = self._names(asked, entries), self.now()
        certificate = self.authority.certify(
            asked.key, asked.node_id, names, days, now, backdate, holder=holder
        )
        # Read from the certificate: the authority may be replaced between two looks at it.
        issuer = inspection.issuer_of(certificate, self.authority.certificates(), (), self.now())
        entry = Issued(
            f"{certificate.serial_number:x}",
            asked.node_id,
            asked.key_hash,
            tuple(names),
            now,
            certificate.not_valid_after_utc.timestamp(),
            inspection.as_pem(certificate).decode(),
            token,
            authority=inspection.authority_hash(issuer),
            node_name=node_name,
            holder=holder,
        )
        # On record before anybody has it: what was given out can be revoked.
        self.ledger.write([*entries, entry])
        return self._grant(entry, asked)

    def _names(self, asked: Request, entries: Sequence[Issued]) -> list[str]:
        """The requested names that no other node has: a node that could take a name
        over could stand in for the other's REST interface."""
        now = self.now()
        taken = {
            name
            for entry in entries
            if entry.node_id != asked.node_id and entry.live(now)
            for name in entry.names
        }
        if asked.node_id != self.node_id:
            taken |= set(inspection.host_names(self.own_certificate()))
        return [name for name in asked.names if name in LOOPBACK or name not in taken]

    def own_certificate(self) -> x509.Certificate:
        path = self.directory.pki / "node.pem"
        if (data := read_file(path)) is None:
            return self.authority.certificate()
        return inspection.load_certificates(data, str(path))[0]

    def own_entry(self) -> Issued:
        """This node's certificate, as the ledger would have it."""
        own = self.own_certificate()
        not_before, not_after = inspection.validity(own)
        issuer = inspection.issuer_of(own, self.authority.certificates(), (), self.now())
        return Issued(
            f"{own.serial_number:x}",
            self.node_id,
            inspection.key_hash(own.public_key()),
            tuple(inspection.host_names(own)),
            min(not_before + self.settings.clock_tolerance, self.now()),
            not_after,
            inspection.as_pem(own).decode(),
            authority=inspection.authority_hash(issuer),
            holder=inspection.holds_authority(own),
        )

    def _grant(self, entry: Issued, asked: Request) -> Grant:
        left_out = tuple(name for name in asked.names if name not in entry.names)
        bundle = self.authority.bundle()
        chain = bundle.chain(self.now()) if bundle is not None else ""
        return Grant(
            entry.node_id,
            entry.serial,
            entry.certificate + (chain if self._by_present_authority(entry) else ""),
            self.authority.path.read_text("ascii"),
            entry.not_after,
            left_out,
            entry.node_name,
        )

    # --- Revoke ---------------------------------------------------------------------------------

    def revoke(self, target: str, reason: str = "unspecified") -> list[str]:
        """Take back every valid certificate of the node *target* (its id, four or more characters
        of its beginning, or a name in its certificate), or the one with that serial; returns their serials. Those that are revoked
        already are harmless.

        Raises:
          TokenNotFoundError: nothing was issued to such a node, nor with such a serial.
          JoinConflictError: it is this node's own.
          RevocationListError: the list is full.
          StorageFailedError: the disk refuses; repeat it, since some may know already.
        """
        check_holds_authority(self.directory, self.settings)
        target = target.lower().replace(":", "")
        with self.ledger.changing() as entries:
            chosen = self._chosen(target, entries)
            added = dict.fromkeys(chosen, Revoked(self.now(), _REASONS[reason]))
            self._revoke(entries, added, whole_node=target.lstrip("0") not in chosen)
            return sorted(chosen)

    def take_back(self, found: RevocationList) -> bool:
        """Make a new list where *found*, another one of this authority, or the ledger has certificates
        revoked that the present list has not: another voter made it, or one of them is from a backup.
        Returns whether it did.

        Raises as :meth:`revoke`.
        """
        check_holds_authority(self.directory, self.settings)
        with self.ledger.changing() as entries:
            listed = self._kept(entries)
            lost = self._valid(found.entries, entries)
            if lost.keys() | listed.keys() <= self._revocations.current.entries.keys():
                return False
            self._revoke(entries, lost)
            return True

    def sign_list_anew(self) -> bool:
        """Have the present list signed by the authority that issues, unless it is; returns whether it
        was signed. Raises as :meth:`revoke`."""
        with self.ledger.changing() as entries:
            self._revocations.refresh_blocking()
            current = self._revocations.current
            if current.number == 0:
                return False
            try:
                check_list(current.pem, self.authority.certificates()[:1])
            except RevocationListError:
                self._publish(entries, {})
                return True
            return False

    def _chosen(self, target: str, entries: Sequence[Issued]) -> set[str]:
        own = self.own_certificate()
        # Other tools print whole bytes, where a serial here begins with its first digit.
        serial = target.lstrip("0")
        own_id = inspection.node_name(own) or ""
        known = {own_id, *(entry.node_id for entry in entries)}
        nodes = {each for each in known if each == target}
        if not nodes and len(target) >= 4:
            nodes = {each for each in known if each.startswith(target)}
        if target not in known and target not in LOOPBACK:
            now = self.now()
            nodes |= {one.node_id for one in entries if target in one.names and one.live(now)}
        if serial == f"{own.serial_number:x}" or nodes == {own_id}:
            raise JoinConflictError(
                "refusing to revoke this node's own certificate",
                why="it holds the authority: nobody could tell the others",
                remedy="revoke the node on another voter; or replace the certificate with `novacron "
                "certificate renew`, then revoke the old one by its serial",
            )
        serials = {entry.serial for entry in entries if entry.serial == serial}
        if serials:
            return serials
        if len(nodes) > 1:
            raise TokenNotFoundError(
                f"{target!r} may be any of several nodes",
                why=", ".join(sorted(nodes)[:8]),
                remedy="give more of its id",
            )
        if nodes:
            now = self.now()
            return {
                entry.serial
                for entry in entries
                if entry.node_id in nodes and (now < entry.not_after)
            }
        if _SERIAL.fullmatch(serial) is not None:
            # Issued, and not on record: one of this node's own, or before a backup was restored.
            return {serial}
        raise TokenNotFoundError(
            f"cannot revoke {target[:64]!r}",
            why="nothing was issued to a node of that id, nor with that serial",
            remedy="list what was issued with `novacron certificate list`",
        )

    def listed(self, entries: Sequence[Issued]) -> dict[str, Revoked]:
        """The entries of the present revocation list that are still needed."""
        return self._valid(self._revocations.current.entries, entries)

    def _kept(self, entries: Sequence[Issued]) -> dict[str, Revoked]:
        """The entries that have to stay on the list: a certificate that has expired needs no entry.
        The list itself is where to start from: it may come from a time that this node's ledger, once
        restored from a backup, does not know of."""
        self._revocations.refresh_blocking()
        known = dict(self._revocations.current.entries)
        for entry in entries:
            if entry.revoked is not None:
                known.setdefault(entry.serial, Revoked(entry.revoked, entry.reason))
        return self._valid(known, entries)

    def _valid(self, known: Mapping[str, Revoked], entries: Sequence[Issued]) -> dict[str, Revoked]:
        horizon = self.now() - 86400.0
        ends = {entry.serial: entry.not_after for entry in entries}
        return {
            serial: each
            for serial, each in known.items()
            if ends.get(serial, each.at + _LONGEST_VALIDITY) > horizon
        }

    def _revoke(
        self, entries: Sequence[Issued], added: Mapping[str, Revoked], *, whole_node: bool = False
    ) -> list[Issued]:
        marked = [
            entry._replace(revoked=added[entry.serial].at, reason=added[entry.serial].reason)
            if entry.serial in added and entry.revoked is None
            else entry
            for entry in entries
        ]
        if whole_node:
            marked = [
                entry._replace(node_revoked=True) if entry.serial in added else entry
                for entry in marked
            ]
        # The ledger first: from then on no renewal is granted, and a command that is cut short
        # here is simply repeated.
        self.ledger.write(marked)
        self._publish(marked, added)
        return marked

    def _publish(self, entries: Sequence[Issued], added: Mapping[str, Revoked]) -> None:
        for _ in range(_ATTEMPTS):
            listed = {**added, **self._kept(entries)}
            number = self._revocations.current.number + 1
            builder = list_builder(listed, number, self.authority.certificate(), self.now())
            if self._revocations.offer_blocking(self.authority.sign_list(builder)):
                return
            # A peer has told this node of a newer list meanwhile: this one goes on from that.
        raise RevocationListError(
            "cannot revoke a certificate",
            why="the list is replaced by others all the time",
            remedy="run the same command again",
        )
