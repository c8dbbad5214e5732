"""CA key rotation, step by step, on a node that holds the key.

The rotation's state is the trust bundle in ``pki/ca.pem`` (see ``trust_bundle``) plus the key files
beside it; there is no separate journal. Each step is one replacement of that file, with its
prerequisites written before and leftovers removed after. An interrupted command can be repeated,
and a node that boots in between only needs to know which certificate comes first.

========  =======================  ==================================  =========================
step      written before           the step                            removed after
========  =======================  ==================================  =========================
begin     ``ca-<hash>.key``        both are trusted, the old issues
issue                              both are trusted, the new issues
finish    own certificate, CRL     only the new is trusted             old key, ``rotation.json``
abort                              only the old is trusted             ``ca-<hash>.key``
========  =======================  ==================================  =========================
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from novacron.durable import remove_durably
from novacron.files import documents
from novacron.record import Record
from novacron.security.errors import RotationError
from novacron.security.pki.inspection import as_pem, generate_p256_key, key_hash, load_certificates
from novacron.security.pki.issuer import CertificateIssuer
from novacron.security.pki.rotation_status import RotationStatus
from novacron.security.pki.trust_bundle import BEGUN, ISSUING, MAX_FORMER_CAS, SETTLED, TrustBundle
from novacron.security.storage import disk_errors, file_lock

_DAY_SECONDS = 86400.0
_NEXT_COMMANDS = {
    "none": "novacron pki rotate begin",
    "beginning": "novacron pki rotate begin",
    BEGUN: "novacron pki rotate issue",
    ISSUING: "novacron pki rotate finish",
    "finishing": "novacron pki rotate finish",
}


class NodeRotationState(Record):
    """One node's progress in a CA rotation."""

    node_id: str
    roots: int | None
    """The number of the trust bundle that the node has acknowledged, or None."""
    certificate: str
    """``new`` (confirmed in use), ``issued`` (new but unconfirmed) or ``old``."""
    valid_until: float
    """The expiry of its newest certificate, in seconds since the epoch."""
    lacks: str
    """Why the node is not ready for the next step; empty if it is."""

    def describe(self) -> dict[str, Any]:
        """Return the node's progress in the CA rotation as a JSON-serializable dict."""
        return {**self._asdict(), "valid_until": documents.format_time(self.valid_until)}


class RotationProgress(Record):
    stage: str
    """``none``, ``beginning``, ``begun``, ``issuing`` or ``finishing``.

    ``beginning`` and ``finishing`` mean that a command was interrupted.
    """
    number: int
    cluster: str
    old: str  # the old CA's key hash
    new: str  # the new CA's key hash; empty before there is one
    nodes: tuple[NodeRotationState, ...]

    @property
    def next(self) -> str:
        """The command for the next rotation step."""
        return _NEXT_COMMANDS[self.stage]

    @property
    def lagging_nodes(self) -> list[NodeRotationState]:
        """The nodes that are not ready for the next step of the CA rotation."""
        return [node for node in self.nodes if node.lacks]

    def describe(self) -> dict[str, Any]:
        """Return the CA rotation's stage, next command and node states as a JSON-serializable dict."""
        return {
            "stage": self.stage,
            "roots": self.number,
            "cluster": self.cluster,
            "old_authority": self.old,
            "new_authority": self.new or None,
            "next": self.next,
            "ready": not self.lagging_nodes,
            "nodes": [node.describe() for node in self.nodes],
        }


class CaRotation:
    """The steps of a CA rotation. Methods block; they raise NotAuthorityError without a CA key."""

    def __init__(self, issuer: CertificateIssuer) -> None:
        self._issuer = issuer
        self._settings = issuer.settings
        self._authority = issuer.authority
        self._now = issuer.now
        self.status = RotationStatus(issuer.directory)

    def progress(self) -> RotationProgress:
        """Return the stage of the CA rotation and the readiness of each node."""
        bundle = self._bundle()
        roots = self._authority.hashes()
        stage, old, new = "none", roots[0], ""
        if bundle.stage != SETTLED:
            stage = bundle.stage
            new, old = roots if stage == ISSUING else reversed(roots)
        elif self._find_new_ca_key_file() is not None:
            if bundle.former and self._authority.has_former_key(bundle.former[-1]):
                stage, new, old = "finishing", roots[0], bundle.former[-1]
            else:
                stage = "beginning"
        nodes = self._node_states(stage, bundle.number, new)
        return RotationProgress(stage, bundle.number, bundle.cluster, old, new, nodes)

    def _bundle(self) -> TrustBundle:
        """Return the trust bundle; before the first rotation, an empty one with number 0."""
        authority = self._authority
        return authority.bundle() or TrustBundle(0, SETTLED, 0.0, authority.hashes()[0], ())

    def _publish_trust_bundle(self, stage: str, **changes: Any) -> None:
        self._authority.publish(self._bundle()._replace(stage=stage, made=self._now(), **changes))

    def _find_new_ca_key_file(self) -> Path | None:
        return next(iter(sorted(self._authority.successors())), None)

    def _node_states(self, stage: str, number: int, new: str) -> tuple[NodeRotationState, ...]:
        """Return each node's readiness for the next rotation step, from its latest report."""
        if stage not in (BEGUN, ISSUING):
            return ()
        now, reports = self._now(), self.status.read()
        newest = {
            entry.node_id: entry
            for entry in sorted(self._issuer.ledger.read(), key=lambda entry: entry.issued)
            if entry.is_valid(now)
        }
        found = []
        for node_id, entry in sorted(newest.items()):
            report = reports.get(node_id)
            roots = report.number if report is not None else None
            if report is not None and report.issuer == new:
                certificate = "new"
            else:
                certificate = "issued" if entry.authority == new else "old"
            lacks = ""
            if roots is None or roots < number:
                lacks = "has not acknowledged the current trust bundle"
            elif stage == ISSUING and certificate == "issued":
                lacks = "has not confirmed that its new certificate is in use"
            elif stage == ISSUING and certificate == "old":
                lacks = "still uses a certificate from the old CA"
            if lacks or node_id != self._issuer.node_id:
                found.append(NodeRotationState(node_id, roots, certificate, entry.not_after, lacks))
        return tuple(found)

    @contextmanager
    def _locked_at_stage(self, *stages: str, step: str) -> Iterator[RotationProgress]:
        """Lock ``ca.pem``, and raise RotationError unless the rotation is at one of *stages*."""
        with file_lock(self._authority.lock_path):
            progress = self.progress()
            if progress.stage not in stages:
                raise RotationError(
                    f"cannot {step}",
                    why=_STAGE_DESCRIPTIONS[progress.stage],
                    remedy=_REMEDIES.get((step, progress.stage), f"run `{progress.next}`"),
                )
            yield progress

    def begin(self) -> RotationProgress:
        """Generate the new CA key and trust both CAs (idempotent); RotationError if past that."""
        with self._locked_at_stage("none", "beginning", BEGUN, step=BEGIN) as progress:
            if progress.stage == BEGUN:
                return progress
            authority, now = self._authority, self._now()
            existing_key_path = self._find_new_ca_key_file()
            if existing_key_path is not None:
                key = authority.read_key_file(existing_key_path)
            else:
                key = generate_p256_key()
                authority.write_key(authority.successor_path(key_hash(key.public_key())), key)
            root = authority.certificate()
            new = authority.self_sign(key, root.subject, now, self._settings.clock_tolerance)
            self.status.clear()
            self._publish_trust_bundle(BEGUN, roots=(as_pem(root).decode(), new))
        return self.progress()

    def issue(self) -> RotationProgress:
        """Make the new CA the issuer (idempotent); RotationError unless a rotation is running."""
        with self._locked_at_stage(BEGUN, ISSUING, step=ISSUE) as progress:
            if progress.stage == BEGUN:
                authority, now = self._authority, self._now()
                # The handover accompanies new certificates until the last old one expires; a node
                # offline for longer must rejoin anyway.
                ends = now + (self._settings.certificate_days + 1) * _DAY_SECONDS
                key = authority.load_key(progress.new).public_key()
                handover = authority.cross_sign(key, now, self._settings.clock_tolerance, ends)
                ends = load_certificates(handover.encode(), "")[0].not_valid_after_utc.timestamp()
                roots = self._bundle().roots[::-1]
                self._publish_trust_bundle(
                    ISSUING, roots=roots, handover=handover, handover_ends=ends
                )
        self._issuer.resign_crl()
        return self.progress()

    def finish(
        self, renew_own: Callable[[], object], *, force: bool = False
    ) -> tuple[RotationProgress, int]:
        """Trust only the new CA and destroy the old CA key (idempotent).

        Returns the progress and the number of old join tokens revoked.

        Args:
          renew_own: Renews this node's certificate with the new CA, if needed.
          force: Finish even if some nodes are not ready; they must then rejoin.

        Raises:
          RotationError: The new CA is not the issuer yet, or a node is not ready.
        """
        if self.progress().stage == ISSUING:
            renew_own()
            self._issuer.resign_crl()
        revoked_count = 0
        with self._locked_at_stage(ISSUING, "finishing", step=FINISH) as progress:
            if progress.stage == ISSUING:
                if progress.lagging_nodes and not force:
                    raise _nodes_not_ready_error(progress)
                bundle = self._bundle()
                revoked_count = self._issuer.tokens.revoke_before_blocking(bundle.made)
                former = (*bundle.former, progress.old)[-MAX_FORMER_CAS:]
                self._publish_trust_bundle(SETTLED, roots=bundle.roots[:1], former=former)
            self.status.clear()
            self._authority.destroy_former_key()
        return self.progress(), revoked_count

    def abort(self) -> RotationProgress:
        """Discard the new CA key (idempotent). Raises RotationError once it is the issuer."""
        with self._locked_at_stage("none", "beginning", BEGUN, step=ABORT) as progress:
            if progress.stage == BEGUN:
                self._publish_trust_bundle(SETTLED, roots=self._bundle().roots[:1])
            for path in list(self._authority.successors()):
                with disk_errors("remove", path):
                    remove_durably(path)
            self.status.clear()
        return self.progress()


BEGIN = "begin the CA rotation"
ISSUE = "switch issuance to the new CA"
FINISH = "finish the CA rotation"
ABORT = "abort the CA rotation"
_STAGE_DESCRIPTIONS = {
    "none": "no CA rotation is in progress",
    "beginning": "the begin command was interrupted",
    BEGUN: "the old CA is still the issuer",
    ISSUING: "the new CA is already the issuer, and nodes depend on its certificates",
    "finishing": "the old CA is no longer trusted, but the finish command was interrupted before the old key was destroyed",
}
_REMEDIES = {
    (ABORT, ISSUING): "run `novacron pki rotate finish`, then begin a new rotation",
    (FINISH, "none"): "no action is needed; `novacron pki show` shows the current CA",
    (BEGIN, ISSUING): "see `novacron pki rotate status`, then run `novacron pki rotate finish`",
}


def _nodes_not_ready_error(progress: RotationProgress) -> RotationError:
    behind = progress.lagging_nodes
    named = [f"node {node.node_id}: {node.lacks}" for node in behind[:8]]
    more = [f"and {len(behind) - 8} more"] if len(behind) > 8 else []
    return RotationError(
        f"cannot {FINISH}",
        why="; ".join([*named, *more]),
        remedy="start those nodes and wait until `novacron pki rotate status` shows them ready; revoke nodes that will not return (`novacron certificate revoke NODE`); or add --force, after which they must rejoin",
    )
