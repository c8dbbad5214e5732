"""Adding, joining, changing, revoking and describing pairings."""

from __future__ import annotations

import secrets
import socket
import uuid
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import name_of
from novacron.orchestration.frame.records.pairings import Grants, Pairing, PartnerTrust
from novacron.orchestration.sites.pairing import trust as trusting
from novacron.orchestration.sites.pairing.channel import Locality
from novacron.orchestration.sites.pairing.connections import Connections
from novacron.orchestration.sites.pairing.errors import (
    SiteRefusedError,
    SiteUnreachableError,
    cause_of,
)
from novacron.orchestration.sites.pairing.handshake import refuse_shared_ca
from novacron.orchestration.sites.pairing.requests import (
    MAX_ADDRESSES,
    AddSite,
    EditSite,
    GrantChanges,
    JoinSite,
    NewSite,
)
from novacron.orchestration.sites.pairing.service import PairedSites
from novacron.orchestration.sites.pairing.store import not_found_error
from novacron.orchestration.sites.pairing.tokens import SiteToken, hash_secret, parse_token
from novacron.parsing.address import host_of, is_loopback, is_wildcard, join_address, split_address
from novacron.tasks import conditions
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmInvalidError

if TYPE_CHECKING:
    from novacron import responses

MAX_SITES: Final = 64
_PREDICTED_BYTES: Final = 256 * MIB


class SiteAdministration:
    """*node_addresses* returns the peer address of each node of this cluster, this one first."""

    def __init__(
        self,
        sites: PairedSites,
        connections: Connections,
        local: Locality,
        node_addresses: Callable[[], Sequence[str]],
    ) -> None:
        self._sites = sites
        self._store = sites.store
        self._connections = connections
        self._local = local
        self._node_addresses = node_addresses

    async def add(self, request: AddSite) -> responses.SiteInvitation:
        await self._check_name(request)
        credentials = self._local.credentials
        number = (await credentials.current()).authorities.number
        wire_id, secret = secrets.token_hex(16), secrets.token_hex(32)
        expires_at = credentials.now() + request.ttl_seconds
        async with self._connections.listening() as bound:
            await self._save(
                request,
                "",
                PartnerTrust(),
                state="invited",
                wire_id=wire_id,
                listens=True,
                addresses=(),
                token_hash=hash_secret(secret),
                token_expires_at=expires_at,
            )
        addresses = request.advertise or self._own_addresses(bound)
        token = SiteToken(wire_id, secret, credentials.root_hashes, number, addresses)
        warnings = []
        if is_loopback(host_of(bound)):
            warnings.append(
                f"this node listens for sites only on {bound}, which no other host reaches; set sites.listen_address, restart the node and make a new token"
            )
        return {
            "name": request.name,
            "token": token.encode(),
            "expires_at": expires_at,
            "addresses": list(addresses),
            "warnings": warnings,
        }

    def _own_addresses(self, bound: str) -> tuple[str, ...]:
        """Guess where the nodes listen, assuming that they all use this node's port."""
        host, port = split_address(bound)
        own, *others = (host_of(one) for one in self._node_addresses())
        if is_wildcard(host):
            host = own if own and not is_loopback(own) else socket.gethostname()
        hosts = dict.fromkeys((host, *(one for one in others if one and not is_loopback(one))))
        return tuple(join_address(one, port) for one in hosts)[:MAX_ADDRESSES]

    async def join(self, request: JoinSite) -> responses.Site:
        token = parse_token(request.token)
        refuse_shared_ca(token.root_hashes, self._local.credentials.root_hashes)
        await self._check_name(request, token.wire_id)
        await self._store.load()
        addresses = request.addresses or token.addresses[:MAX_ADDRESSES]
        await self._save(
            request,
            token.wire_id,
            await self._redeem(request.name, token, addresses),
            state="paired",
            wire_id=token.wire_id,
            listens=False,
            addresses=addresses,
            token_hash="",
            paired_at=self._local.credentials.now(),
        )
        await self._sites.routes.wait_for_report(request.name)
        return await self.view(request.name)

    async def _redeem(self, name: str, token: SiteToken, addresses: Sequence[str]) -> PartnerTrust:
        """Try all addresses at once, since one behind a firewall takes long to fail."""
        results: list[PartnerTrust] = []
        errors: list[NovaCronError] = []

        async def redeem_at(address: str) -> None:
            try:
                results.append(await self._local.handshakes.join(token, address))
                nursery.cancel_scope.cancel()
            except NovaCronError as exc:
                errors.append(exc)

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(redeem_at, address)
        if results:
            return results[0]
        what = f"cannot join site {name}"
        if refusal := next((one for one in errors if isinstance(one, SiteRefusedError)), None):
            raise SiteRefusedError(what, why=cause_of(refusal), remedy=refusal.remedy)
        raise SiteUnreachableError(
            what,
            why="; ".join(map(cause_of, errors)),
            remedy="open its port sites.port, or give the address that leads there with --dial; if only this site can be reached, run `novacron site add` here and `novacron site join` there",
        )

    async def _check_name(self, request: NewSite, wire_id: str = "") -> None:
        """Refuse before anything happens at the other site; this also needs the quorum."""
        pairings = await self._store.read_all()
        old = next((one for one in pairings if one.name == request.name), None)
        _check_replaceable(old, request, wire_id)
        if twin := next((one for one in pairings if one.wire_id == wire_id and one != old), None):
            raise VmConflictError(
                f"cannot join site {request.name}",
                why=f"the token was already used for site {twin.name}",
            )
        if old is None and len(pairings) >= MAX_SITES:
            raise VmConflictError(
                f"cannot add site {request.name}", why=f"a cluster can have {MAX_SITES} sites"
            )

    async def _save(
        self, request: NewSite, redeemed: str, trust: PartnerTrust, **fields: object
    ) -> None:
        new = Pairing(
            name=request.name, id=str(uuid.uuid4()), created_at=self._local.credentials.now()
        )

        def replace(old: Pairing | None) -> Pairing:
            _check_replaceable(old, request, redeemed)
            base = old or new
            is_repeated = old is not None and old.wire_id == redeemed
            changes = {
                "grants": _changed(base.grants, request),
                "trust": base.trust.merged(trust) if is_repeated else trust,
                "revoked_at": 0.0,
            }
            return base.model_copy(update={**fields, **changes})

        await self._store.update(request.name, replace)

    async def edit(self, request: EditSite) -> responses.Site:
        name = await self._name_of(request.site)

        def change(old: Pairing | None) -> Pairing:
            if old is None:
                raise not_found_error(name)
            conditions.check("site", old)
            return edited(old, request)

        await self._store.update(name, change)
        return await self.view(name)

    async def revoke(self, reference: str) -> responses.Site:
        """Revoke a pairing. Its record stays for the copies that name it, unless it was never used."""
        name = await self._name_of(reference)
        before, now = self._store.get(name), self._local.credentials.now()

        def change(old: Pairing | None) -> Pairing | None:
            conditions.check("site", old)
            return revoked(old, now) if old and old.paired_at else None

        after = await self._store.update(name, change)
        return await self._describe(after or revoked(before, now))

    async def _name_of(self, reference: str) -> str:
        return (await self.find(reference)).name

    async def find(self, reference: str) -> Pairing:
        await self._store.load()
        return self._store.get(reference)

    async def list_all(self) -> responses.SiteList:
        await self._store.load()
        views: dict[str, responses.Site] = {}

        async def describe(pairing: Pairing) -> None:
            views[pairing.name] = await self._describe(pairing)

        async with trio.open_nursery() as nursery:
            for pairing in self._store.all():
                nursery.start_soon(describe, pairing)
        return {"sites": [views[name] for name in sorted(views)]}

    async def view(self, reference: str) -> responses.Site:
        return await self._describe(self._store.get(await self._name_of(reference)))

    def names(self) -> list[str]:
        return [one.name for one in self._store.all()]

    async def _describe(self, pairing: Pairing) -> responses.Site:
        conditions.show("site", pairing)
        name, routes = pairing.name, self._sites.routes
        rate = None
        if pairing.state == "paired":
            await routes.survey(name)
            rate = await routes.predict_rate(name, _PREDICTED_BYTES)
        reach, channel = routes.reach(name), self._connections.channels.get(name)
        is_down = pairing.state == "paired" and not reach.is_connected
        problems = channel.address_problems() if channel else dict.fromkeys(pairing.addresses, "")
        hop = routes.hop(name, "")
        return {
            "name": name,
            "id": pairing.id,
            "state": pairing.state,
            "reachable": reach.is_connected,
            "problem": routes.why_unreachable(name) if is_down else "",
            "through": name_of(self._sites.context.peers, hop) if isinstance(hop, str) else None,
            "last_contact_at": reach.last_contact_at,
            "round_trip_seconds": reach.round_trip_seconds,
            "clock_offset_seconds": reach.clock_offset_seconds,
            "bandwidth": {"low_bps": rate[0], "median_bps": rate[1], "high_bps": rate[2]}
            if rate
            else None,
            "addresses": [{"address": one, "problem": why} for one, why in problems.items()],
            "listens": pairing.listens,
            "listener": self._connections.listener.address if pairing.listens else None,
            "listener_problem": self._connections.listener_problem if pairing.listens else "",
            "nodes": [
                {"id": one.id, "name": one.name, "up": one.is_up and reach.is_connected}
                for one in reach.nodes
            ],
            "authorities": trusting.root_hashes(self._store.trust(pairing)),
            "grants": _view_of(pairing.grants),
            "granted": _view_of(reach.granted) if reach.granted else None,
            "created_at": pairing.created_at,
            "paired_at": pairing.paired_at or None,
            "revoked_at": pairing.revoked_at or None,
            "token_expires_at": pairing.token_expires_at if pairing.state == "invited" else None,
        }


def edited(old: Pairing, request: EditSite) -> Pairing:
    """Raises VmInvalidError."""
    changes = request.model_dump(include={"addresses", "listens"}, exclude_none=True)
    new = old.model_copy(update={**changes, "grants": _changed(old.grants, request)})
    if not (new.listens or new.addresses):
        raise VmInvalidError(
            f"cannot change site {old.name}",
            why="this cluster would neither dial it nor listen for it",
            remedy="give --dial or --listen, or use `novacron site revoke`",
        )
    return new


def revoked(old: Pairing, now: float) -> Pairing:
    changes = {"state": "revoked", "revoked_at": now}
    return old if old.state == "revoked" else old.model_copy(update=changes)


def _check_replaceable(old: Pairing | None, request: NewSite, wire_id: str) -> None:
    """Allow a new token for a site that never joined, and the repetition of a join."""
    conditions.check_absent("site", exists=old is not None)
    if old is None or request.again or not old.paired_at:
        return
    if old.state == "invited" or (old.state == "paired" and old.wire_id == wire_id):
        return
    raise VmConflictError(
        f"site {old.name} already exists",
        why="its pairing is revoked" if old.state == "revoked" else "it is paired",
        remedy="choose another name; or add --again, which gives the new partner that site's grants and copies",
    )


def _changed(grants: Grants, request: GrantChanges) -> Grants:
    changes = request.model_dump(include=set(GrantChanges.model_fields), exclude_none=True)
    for name, value in changes.items():
        if isinstance(value, tuple):
            changes[name] = tuple(dict.fromkeys(value))
    return grants.model_copy(update=changes)


def _view_of(grants: Grants) -> responses.SiteGrants:
    return {
        "storage_bytes": grants.storage_bytes,
        "pools": list(grants.pools),
        "networks": list(grants.networks),
        "projects": list(grants.projects),
        "may_start": grants.may_start,
        "min_history_seconds": grants.min_history_seconds,
    }
