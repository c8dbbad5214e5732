"""Operations on transfers between nodes.

The gate has checked the caller's role. The handlers check which tenants and directories the caller may
touch, since only they know the paths of a request and the tenant of a transfer.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from novacron.api.errors import ForbiddenError, InvalidRequestError, NotHereError
from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.dwcp import Dwcp
    from novacron.dwcp.amst.transfers.options import TransferOptions
    from novacron.dwcp.amst.transfers.transfer import Transfer
    from novacron.security import Role


class Transfers(Group):
    forgiving = True

    @operation("dwcp.read", "GET /dwcp", answer="DwcpView")
    async def dwcp(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """What this node moves data with: protocol, encryption and RDMA as wanted and as they are
        and why, and each link with its streams."""
        return dict(self._dwcp.statistics())

    @operation(
        "link.list",
        "GET /links",
        action="dwcp.read",
        answer="LinkList",
        forgiving=False,
        gathered=True,
    )
    async def links(self, caller: Caller, request: requests.ListLinks) -> JsonObject:
        """The links that this node sends on: the rate now, the band of the next 30 s, what predicts it
        and why, who shares it, and its last samples."""
        from novacron.security.access.resources import is_narrowed

        network = self._services.network
        names = {one["node_id"]: one["name"] for one in network.nodes()} if network else {}
        links = await self._dwcp.pba.view(request.history)
        for link in links:
            link["name"] = names.get(link["peer"]) or link["peer"][:8]
            if is_narrowed(caller.principal.resources):
                link["flows"] = []
        return {"links": sorted(links, key=lambda link: link["name"])}

    @operation("transfer.list", "GET /transfers", action="transfer.read", answer="TransferList")
    async def all(self, caller: Caller, request: requests.ListTransfers) -> JsonObject:
        """Transfers under way and those that ended lately, newest first; of a narrowed caller, its
        own."""
        from novacron.security.access.policy import decide

        found = [
            transfer
            for transfer in self._dwcp.transfers.registry
            if decide(caller.principal, "transfer.read", self._concerned(transfer)).allowed
        ]
        if request.state != "all":
            ended = request.state == "ended"
            found = [transfer for transfer in found if transfer.ended == ended]
        return {"transfers": [transfer.view() for transfer in found]}

    @operation("transfer.read", "GET /transfers/{id}", answer="Transfer")
    async def view(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """One transfer: how far it is, how fast, how its content was encoded and why, and what went
        wrong."""
        return self._named(caller, request, "transfer.read").view()

    @operation("transfer.start", "POST /transfers", answer="Transfer", creates=True)
    async def start(self, caller: Caller, request: requests.TransferRequest) -> JsonObject:
        """Send files to another node, or have it send some here. Answers once the transfer is on
        record, before it has moved anything; with one that is under way already if it was asked for
        the same. Files of this node outside of dwcp.amst.directories take the role admin, and a token
        that is not narrowed to directories."""
        from novacron.security import Role
        from novacron.security.access import resources

        transfers = self._dwcp.transfers
        tenant = request.tenant or transfers.context.blocks.settings.tenant
        options = _options(request, tenant)
        local = request.paths if request.direction == "send" else [request.path]
        caller.allow(
            "transfer.start",
            [resources.tenant(tenant), *map(resources.directory, local)],
            f"a transfer for the tenant {tenant}",
        )
        principal = caller.principal
        # A narrowed caller's directories were compared by the text of the path. That holds only
        # where no link is followed, which is so in the configured directories.
        anywhere = principal.role.allows(Role.ADMIN) and not resources.is_narrowed(
            principal.resources, "directory"
        )
        if not anywhere:
            for path in local:
                if not transfers.context.confinement.contains(path):
                    raise _outside(path, principal.role)
        # The check above only gives an early answer. The transfer opens each directory itself and
        # follows no link, so it cannot be led outside later.
        start = transfers.send if request.direction == "send" else transfers.receive
        started = await start(request.node, options, anywhere=anywhere)
        caller.target = started.id.hex()
        return started.view()

    @operation("transfer.pause", "POST /transfers/{id}/pause", answer="Transfer")
    async def pause(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """Stop moving data, and keep what is there."""
        return await self._control(caller, request, "pause")

    @operation("transfer.resume", "POST /transfers/{id}/resume", answer="Transfer")
    async def resume(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """Go on with a paused transfer."""
        return await self._control(caller, request, "resume")

    @operation("transfer.cancel", "POST /transfers/{id}/cancel", answer="Transfer")
    async def cancel(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """End a transfer for good. Partial files are removed, complete ones stay."""
        return await self._control(caller, request, "cancel")

    @operation("transfer.limit", "POST /transfers/{id}/limit", answer="Transfer")
    async def limit(self, caller: Caller, request: requests.LimitRequest) -> JsonObject:
        """Set how fast a transfer may be, from now on."""
        return await self._control(caller, request, "limit", request.limit_bps)

    @property
    def _dwcp(self) -> Dwcp:
        dwcp = self._services.dwcp
        if dwcp is None:
            raise NotHereError(
                "there are no transfers",
                why="this node runs without DWCP",
                remedy="`novacron components` says why",
            )
        return dwcp

    def _named(self, caller: Caller, request: requests.OfTransfer, action: str) -> Transfer:
        """The transfer that *request* names, if the caller may do *action* to it; the audit log has its
        whole id from here on."""
        transfer = self._dwcp.transfers.registry.find(request.id)
        caller.target = transfer.id.hex()
        caller.allow(action, self._concerned(transfer), f"{action} of {transfer.id.hex()}")
        return transfer

    async def _control(
        self, caller: Caller, request: requests.OfTransfer, action: str, limit_bps: int = 0
    ) -> JsonObject:
        transfer = self._named(caller, request, f"transfer.{action}")
        await transfer.control(action, limit_bps)
        return transfer.view()

    def _concerned(self, transfer: Transfer) -> list[str]:
        """The directories and the tenant of *transfer*, which decide who may see and control it."""
        from novacron.security.access import resources

        local = transfer.options.paths if transfer.role == "sender" else [transfer.destination]
        absolute = self._dwcp.transfers.context.confinement.absolute
        found = [resources.directory(absolute(path)) for path in local if path]
        if transfer.tenant:
            found.append(resources.tenant(transfer.tenant))
        return found


def _outside(path: str, role: Role) -> ForbiddenError:
    from novacron.security import Role

    narrowed = role.allows(Role.ADMIN)
    return ForbiddenError(
        f"{path[:200]!r} may not be moved by "
        + ("a token narrowed to directories" if narrowed else "the role operator"),
        why="it leads outside of the directories for transfers",
        remedy="name its directory in the configuration"
        if narrowed
        else "use a token with the role admin, or name its directory in the configuration",
        key="dwcp.amst.directories",
    )


def _options(wanted: requests.TransferRequest, tenant: str) -> TransferOptions:
    """Check what the fields of the request cannot check alone. Raises InvalidRequestError."""
    from novacron.dwcp.amst.transfers.options import MAX_PATH_BYTES, TransferOptions
    from novacron.dwcp.hde import choice

    sent = wanted.direction == "send"
    faults = []
    named = [(f"body.paths.{i}", path, sent) for i, path in enumerate(wanted.paths)]
    for where, path, local in (*named, ("body.path", wanted.path, not sent)):
        if not path or len(path.encode("utf-8", "surrogatepass")) > MAX_PATH_BYTES:
            faults.append((where, f"a path has 1 to {MAX_PATH_BYTES} bytes"))
        elif "\0" in path or any("\ud800" <= c <= "\udfff" for c in path):
            faults.append((where, "it holds what no path can"))
        elif local and not path.startswith("/"):
            faults.append((where, "a path of this node is absolute"))
    fault = choice.fault_of(wanted.codec)
    if fault:
        faults.append(("body.codec", fault))
    if wanted.codec and not sent:
        faults.append(("body.codec", "the node that sends decides how it encodes"))
    if wanted.floor_bps and not sent:
        faults.append(("body.floor_bps", "a floor is given at the node that sends"))
    if 0 < wanted.limit_bps < wanted.floor_bps:
        faults.append(("body.floor_bps", "the floor is above the limit"))
    if faults:
        raise InvalidRequestError(faults)
    given = wanted.model_dump(exclude={"direction", "node", "deadline_seconds"}, exclude_none=True)
    deadline_at = time.time() + wanted.deadline_seconds if wanted.deadline_seconds else None
    return TransferOptions(**given | {"tenant": tenant}, deadline_at=deadline_at)
