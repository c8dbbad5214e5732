"""Adding, changing and removing sources, and logging in to them."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator, Iterable
from typing import TYPE_CHECKING

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peer_calls import PeerCall
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.frame.setting_trials import SettingTrials, Trial, TrySetting
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.imports.sources.records import IMPORTS, SOURCES, Import, Source
from novacron.orchestration.imports.sources.requests import (
    AddSource,
    EditSource,
    ReadSource,
    RemoveSource,
    ScanSourceHost,
)
from novacron.pacing import clock
from novacron.tasks import conditions
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.sources import destinations, keys
from novacron.vm.sources.connection import connect
from novacron.vm.sources.driver import Driver
from novacron.vm.sources.model import Address

if TYPE_CHECKING:
    from novacron import responses

_SECRETS = {"private_key", "password"}
TRY_SOURCE = PeerCall("source.try", TrySetting, Trial)
MAX_PARALLEL_LOGINS = 8
"""By default, sshd drops connections once ten have not logged in yet."""


class SourceRegistry:
    def __init__(self, cluster: ClusterRecords, inventory: Inventory, peers: Peers) -> None:
        self._trials = SettingTrials(peers, TRY_SOURCE, self.try_here, at_once=MAX_PARALLEL_LOGINS)
        self._inventory = inventory
        self._cluster = cluster

    async def find(self, name: str) -> Source:
        """Return a source, if possible without a quorum. Raises VmNotFoundError or StateError."""
        name = name.lower()
        collections = await self._cluster.load()
        found = self._cluster.view(SOURCES).get(name)
        if found is None and collections is not None:
            found, _ = await collections.read(SOURCES, name)
        if found is None:
            raise unknown_source_error(name)
        return found

    async def address(self, name: str) -> Address:
        """Return how to log in to a source, with its secrets. Raises VmError or StateError."""
        return await self._unseal(await self.find(name))

    @contextlib.asynccontextmanager
    async def connected(self, name: str) -> AsyncIterator[Driver]:
        async with connect(await self.address(name)) as driver:
            yield driver

    async def list(self) -> responses.SourceList:
        await self._cluster.load()
        sources = sorted(self._cluster.view(SOURCES).items())
        return {"sources": [self._view(source) for _, source in sources]}

    async def view(self, request: ReadSource) -> responses.Source:
        source = await self.find(request.source)
        if not request.check:
            return self._view(source)
        try:
            await _log_in(await self._unseal(source))
        except NovaCronError as exc:
            return self._view(source, {"works": False, "problem": str(exc)})
        return await self._view_after_login(source)

    async def scan(self, request: ScanSourceHost) -> responses.SourceHostKey:
        _, host, port = destinations.parse_destination(request.address)
        key = (await keys.scan_host_keys(host, port))[0]
        return {"host": host, "port": port, "host_key": key, "fingerprint": keys.fingerprint(key)}

    async def add(self, request: AddSource) -> responses.Source:
        name = request.name.lower()

        def check_free(old: Source | None) -> None:
            conditions.check_absent("source", exists=old is not None)
            if old is not None:
                raise VmConflictError(
                    f"cannot add source {name}",
                    why=f"that name is in use for {old.user}@{old.host}",
                    remedy=f"choose another name, or change it with `novacron source edit {name}`",
                )

        def create(old: Source | None) -> Source:
            check_free(old)
            return source

        user, host, port = destinations.parse_destination(request.address)
        has_credentials = bool(request.private_key or request.password)
        secrets = await _read_credentials(request.private_key, request.password)
        collections = await self._cluster.start()
        check_free((await collections.read(SOURCES, name))[0])
        host_key = await keys.pin_host_key(host, port, request.host_key)
        address = Address(
            kind=request.kind, user=user, host=host, port=port, host_key=host_key, **secrets
        )
        if has_credentials:
            await _log_in(address)
        source = await self._seal(name, address, clock.wall())
        await collections.update(SOURCES, name, create)
        return await self._view_after_login(source) if has_credentials else self._view(source)

    async def edit(self, request: EditSource) -> responses.Source:
        """Change a source. Unless it gets a generated key, the result must be able to log in."""
        name = (await self.find(request.source)).name
        collections = await self._cluster.start()
        if (before := (await collections.read(SOURCES, name))[0]) is None:
            raise unknown_source_error(name)
        conditions.check("source", before)
        user, host, port = before.user, before.host, before.port
        if request.address:
            user, host, port = destinations.parse_destination(request.address)
        # New credentials also replace those that can no longer be decrypted.
        if request.private_key or request.password or request.generate_key:
            secrets = await _read_credentials(request.private_key or "", request.password or "")
        else:
            secrets = (await self._unseal(before)).model_dump(include=_SECRETS)
        host_key = before.host_key
        if request.host_key:
            host_key = await keys.pin_host_key(host, port, request.host_key)
        address = Address(
            kind=before.kind, user=user, host=host, port=port, host_key=host_key, **secrets
        )
        if not request.generate_key:
            await _log_in(address)
        after = await self._seal(name, address, before.created_at)

        def replace(now: Source | None) -> Source:
            conditions.check("source", now)
            if now != before:
                raise VmConflictError(
                    f"cannot change source {name}",
                    why="it was changed or removed meanwhile",
                    remedy=f"see `novacron source show {name}`, and try again",
                )
            return after

        await collections.update(SOURCES, name, replace)
        return self._view(after) if request.generate_key else await self._view_after_login(after)

    async def remove(self, request: RemoveSource) -> responses.Deleted:
        name = (await self.find(request.source)).name
        collections = await self._cluster.start()
        # A new claim writes the source's record too, so none can slip in after this read.
        source, revision = await collections.read(SOURCES, name)
        conditions.check("source", source)
        pending = _pending((await collections.read_all(IMPORTS)).values(), name)
        for record in pending:
            if not (request.force and record.state in ("releasing", "returning")):
                raise _in_use_error(record)
        for vm in self._inventory.vms.values():  # Their records may have been lost with the state.
            if vm.importing and vm.importing.source == name and not vm.importing.halted:
                raise VmConflictError(
                    f"cannot remove source {name}",
                    why=f"{vm.name} still reads from it",
                    remedy=f"wait for its copy, or run `novacron vm import {vm.name} --cancel`",
                )
        deletions = [SOURCES.delete(name), *(IMPORTS.delete(record.key) for record in pending)]
        if not await collections.commit([SOURCES.expect(name, revision)], deletions):
            raise VmConflictError(
                f"cannot remove source {name}",
                why="it was changed or used meanwhile",
                remedy="try again",
            )
        return {"deleted": name}

    async def _view_after_login(self, source: Source) -> responses.Source:
        """Have the other nodes log in too. A login that fails here could lock the account."""
        view = self._view(source, {"works": True, "problem": ""})
        view["warnings"] = await self._trials.run(source.name, f"source {source.name}")
        return view

    async def try_here(self, name: str) -> None:
        """Raise NovaCronError unless this node can log in to the source, and use it."""
        await (await self._cluster.start()).read(SOURCES, name)  # The replica may lag.
        await _log_in(await self.address(name))

    async def _seal(self, name: str, address: Address, created_at: float) -> Source:
        secrets = await self._cluster.secrets()
        return Source(
            name=name,
            **address.model_dump(exclude=_SECRETS),
            public_key=keys.public_key(address.private_key) if address.private_key else "",
            sealed=await secrets.seal(address.model_dump_json(include=_SECRETS), f"source {name}"),
            created_at=created_at,
        )

    async def _unseal(self, source: Source) -> Address:
        secrets = await self._cluster.secrets()
        return address_of(source, await secrets.open(source.sealed, f"source {source.name}"))

    def _view(self, source: Source, login: responses.SourceLogin | None = None) -> responses.Source:
        conditions.show("source", source)
        pending = _pending(self._cluster.view(IMPORTS).values(), source.name)
        return {
            "name": source.name,
            "kind": source.kind,
            "user": source.user,
            "host": source.host,
            "port": source.port,
            "fingerprint": keys.fingerprint(source.host_key),
            "public_key": source.public_key,
            "authorized_keys_file": keys.authorized_keys_path(source.kind, source.user),
            "created_at": source.created_at,
            "imports": [record.view() for record in pending],
            "login": login,
        }


def address_of(source: Source, opened: str) -> Address:
    """Return a source's address, given what its ``sealed`` holds."""
    public = source.model_dump(include={"kind", "user", "host", "port", "host_key"})
    return Address(**public, **json.loads(opened))


def unknown_source_error(name: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"there is no source {name}",
        remedy="see `novacron source list`, or add it with `novacron source add`",
        missing="source",
    )


async def _read_credentials(private_key: str, password: str) -> dict[str, str]:
    """Return the secret fields of an address, with a new key if none is given."""
    if private_key:
        private_key = await trio.to_thread.run_sync(keys.read_private_key, private_key)
    elif not password:
        private_key = keys.generate_key()
    return {"private_key": private_key, "password": password}


async def _log_in(address: Address) -> None:
    async with connect(address) as driver:
        await driver.check()


def _pending(records: Iterable[Import], source: str) -> list[Import]:
    found = (record for record in records if record.source == source and record.state != "done")
    return sorted(found, key=lambda record: record.vm_name)


def _in_use_error(record: Import) -> VmConflictError:
    cancel = f"`novacron vm import {record.vm_name} --cancel`"
    if record.state == "trial":
        why, remedy = f"the trial {record.vm_name} reads from it", f"end it with {cancel}"
    elif record.state in ("preparing", "copying"):
        why = f"{record.vm_name} is still being imported from it"
        remedy = f"wait until the copy has ended, or cancel it with {cancel}"
    else:
        why = f"its VM {record.source_name} is not released yet"
        why += f": {record.problem}" if record.problem else ""
        remedy = "make the source reachable; if it is gone for good, add --force"
    return VmConflictError(f"cannot remove source {record.source}", why=why, remedy=remedy)
