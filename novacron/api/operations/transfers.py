"""Operations on transfers between nodes.

By its role the caller may do what it asks. Whose transfers and which files it may touch is asked of the
same table of roles here, where they are known: the path is in the request, the tenant in the transfer.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from novacron.api.errors import ForbiddenError, InvalidRequestError, NotHereError
from novacron.api.operations.operation import Group, Operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.dwcp import Dwcp
    from novacron.dwcp.amst.transfers.transfer import Transfer
    from novacron.security import Role

MAX_PATH_BYTES = 4095
"""PATH_MAX of Linux, without the zero at the end."""


class Transfers(Group):
    async def dwcp(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """What this node moves data with: protocol, encryption and RDMA as wanted and as they are
        and why, and each link with its streams."""
        return dict(self._dwcp.statistics())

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

    async def all(self, caller: Caller, request: requests.ListTransfers) -> JsonObject:
        """Transfers under way and those that ended lately, newest first; of a narrowed caller, its
        own."""
        from novacron.security.access.policy import decide

        found = [
            transfer
            for transfer in self._dwcp.transfers.transfers()
            if decide(caller.principal, "transfer.read", self._concerned(transfer)).allowed
        ]
        if request.state != "all":
            ended = request.state == "ended"
            found = [transfer for transfer in found if transfer.ended == ended]
        return {"transfers": [_view(transfer) for transfer in found]}

    async def view(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """One transfer: how far it is, how fast, how its content was encoded and why, and what went
        wrong."""
        return _view(self._named(caller, request, "transfer.read"))

    async def start(self, caller: Caller, request: requests.TransferRequest) -> JsonObject:
        """Send files to another node, or have it send some here. Answers once the transfer is on
        record, before it has moved anything; with one that is under way already if it was asked for
        the same. Files of this node outside of dwcp.amst.directories take the role admin, and a token
        that is not narrowed to directories."""
        from novacron.dwcp.amst.transfers.transfer import ReceiveRequest, SendRequest
        from novacron.security import Role
        from novacron.security.access import resources

        _check(request)
        transfers = self._dwcp.transfers
        tenant = transfers.tenant_of(request.tenant or "")
        local = request.paths if request.direction == "send" else [request.path]
        caller.allow(
            "transfer.start",
            [resources.tenant(tenant), *map(resources.directory, local)],
            f"a transfer for the tenant {tenant or 'without a name'}",
        )
        principal = caller.principal
        # A narrowed caller's directories were compared by the text of the path. That holds only
        # where no link is followed, which is so in the configured directories.
        anywhere = principal.role.allows(Role.ADMIN) and not resources.is_narrowed(
            principal.resources, "directory"
        )
        if not anywhere:
            for path in local:
                if not transfers.allows(path):
                    raise _outside(path, principal.role)
        common: dict[str, Any] = {
            "node": request.node,
            "paths": tuple(request.paths),
            "path": request.path,
            "priority": request.priority,
            "limit_bps": request.limit_bps,
            "deadline_seconds": request.deadline_seconds or 0.0,
            "overwrite": request.overwrite,
            "on_change": request.on_change,
            "recursive": request.recursive,
            "tenant": request.tenant or "",
            "dedup": request.dedup or "",
        }
        # That the path reads as one inside is no more than a good answer early: what opens the
        # files follows no link, and so cannot be led outside afterwards.
        started: Transfer
        if request.direction == "send":
            started = await transfers.send(
                SendRequest(
                    **common, anywhere=anywhere, codec=request.codec, floor_bps=request.floor_bps
                )
            )
        else:
            started = await transfers.receive(ReceiveRequest(**common, anywhere=anywhere))
        caller.target = started.id.hex()
        return _view(started)

    async def pause(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """Stop moving data, and keep what is there."""
        transfer = self._named(caller, request, "transfer.pause")
        await transfer.pause()
        return _view(transfer)

    async def resume(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """Go on with a paused transfer."""
        transfer = self._named(caller, request, "transfer.resume")
        await transfer.resume()
        return _view(transfer)

    async def cancel(self, caller: Caller, request: requests.OfTransfer) -> JsonObject:
        """End a transfer for good. Partial files are removed, complete ones stay."""
        transfer = self._named(caller, request, "transfer.cancel")
        await transfer.cancel()
        return _view(transfer)

    async def limit(self, caller: Caller, request: requests.LimitRequest) -> JsonObject:
        """Set how fast a transfer may be, from now on."""
        transfer = self._named(caller, request, "transfer.limit")
        await transfer.limit(request.limit_bps)
        return _view(transfer)

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, forgiving=True)
        every, one = "/transfers", "/transfers/{id}"
        named = ("OfTransfer", "Transfer")
        return (
            row("dwcp.read", "dwcp.read", "GET", "/dwcp", self.dwcp, answer="DwcpView"),
            Operation(
                "link.list", "dwcp.read", "GET", "/links", self.links, "ListLinks", "LinkList"
            ),
            row(
                "transfer.list",
                "transfer.read",
                "GET",
                every,
                self.all,
                "ListTransfers",
                "TransferList",
            ),
            row("transfer.read", "transfer.read", "GET", one, self.view, *named),
            row(
                "transfer.start",
                "transfer.start",
                "POST",
                every,
                self.start,
                "TransferRequest",
                "Transfer",
                creates=True,
            ),
            row("transfer.pause", "transfer.pause", "POST", one + "/pause", self.pause, *named),
            row("transfer.resume", "transfer.resume", "POST", one + "/resume", self.resume, *named),
            row("transfer.cancel", "transfer.cancel", "POST", one + "/cancel", self.cancel, *named),
            row(
                "transfer.limit",
                "transfer.limit",
                "POST",
                one + "/limit",
                self.limit,
                "LimitRequest",
                "Transfer",
            ),
        )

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
        transfer = self._dwcp.transfers.find(request.id)
        caller.target = transfer.id.hex()
        caller.allow(action, self._concerned(transfer), f"{action} of {transfer.id.hex()}")
        return transfer

    def _concerned(self, transfer: Transfer) -> list[str]:
        """What *transfer* is about, for the decision who may see and steer it."""
        from novacron.security.access import resources

        local = transfer.paths if transfer.role == "sender" else [transfer.destination]
        absolute = self._dwcp.transfers.absolute
        found = [resources.directory(absolute(path)) for path in local if path]
        if transfer.tenant:
            found.append(resources.tenant(transfer.tenant))
        return found


def _view(transfer: Transfer) -> JsonObject:
    from novacron.dwcp.amst.transfers.transfer import view_as_dict

    return view_as_dict(transfer.view())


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


def _check(wanted: requests.TransferRequest) -> None:
    """Raises:
    InvalidRequestError: a path cannot be one, or one of this node is not absolute; or a codec is
      given for what another node sends."""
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
