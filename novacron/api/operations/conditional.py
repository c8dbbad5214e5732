"""Which operations give an ``ETag`` and take a condition; every other change refuses one.

The check itself is made where the record is written: see :mod:`novacron.tasks.conditions`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from novacron.api.errors import InvalidRequestError, PolicyError
from novacron.api.operations.resource_tags import record_tag
from novacron.errors import StaleETagError, VmConflictError
from novacron.parsing.entity_tags import ANY, parse_if_match
from novacron.tasks.conditions import Condition, require_match
from novacron.tasks.kinds import holding_of

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Handler, Operation, Response, Services
    from novacron.http.asgi import Headers
    from novacron.tasks.conditions import Created, Kind

TAGGED_RESPONSES: Final[dict[str, Kind]] = {
    "Vm": "VM",
    "DiskView": "VM",
    "NicView": "VM",
    "VmFirewall": "VM",
    "FirewallRuleView": "VM",
    "Image": "image",
    "ClusterImage": "image",
    "GuestNetwork": "network",
    "Project": "project",
    "BackupSchedule": "backup schedule",
    "SiteProtection": "protection",
    "SiteProtected": "protection",
    "Site": "site",
    "Source": "source",
    "UserView": "user",
    "UserSecrets": "user",
    "UserGrant": "user",
    "GroupView": "group",
    "ProviderView": "identity provider",
    "DirectoryView": "directory",
    "DataNetwork": "data network",
}
"""By the type of a response, the kind of resource whose tag comes with it."""
_RETURN_WHAT_IS_GONE: Final = frozenset({"user.remove", "provider.remove", "directory.remove"})

_CHANGES: Final[dict[Kind, str]] = {
    "VM": """
        vm.edit vm.delete vm.start vm.stop vm.restart vm.migrate vm.snapshot vm.restore
        vm.snapshot.delete vm.disk.add vm.disk.resize vm.disk.move vm.disk.limit vm.disk.remove
        vm.cdrom.change vm.firmware.change vm.nic.add vm.nic.edit vm.nic.remove vm.firewall.edit
        vm.firewall.add vm.firewall.remove vm.firewall.rule.remove vm.revert vm.rebuild""",
    "image": "image.delete cluster.image.delete",
    "network": "network.edit network.delete",
    "project": "project.edit project.rename project.delete",
    "backup schedule": """
        backup.schedule.set backup.schedule.pause backup.schedule.resume backup.schedule.delete""",
    "protection": "site.protect site.unprotect",
    "site": "site.edit site.revoke",
    "source": "source.edit source.remove",
    "user": "user.edit user.reset user.remove grant.set grant.remove",
    "group": "group.map group.unmap",
    "identity provider": "provider.set provider.edit provider.remove",
    "directory": "directory.set directory.edit directory.remove",
    "data network": "cluster.data_network.set cluster.data_network.remove",
}
CONDITIONAL_CHANGES: Final[dict[str, Kind]] = {
    name: kind for kind, names in _CHANGES.items() for name in names.split()
}
"""By an operation's name, the kind of resource whose tag it checks."""

_CREATIONS: Final[dict[Created, str]] = {
    "VM": "vm.create vm.clone replica.clone backup.restore",
    "disk": "vm.disk.add",
    "snapshot": "vm.snapshot",
    "network": "network.create",
    "project": "project.create",
    "pool": "pool.add pool.add_shared pool.add_lvm",
    "backup target": "backup.target.add",
    "backup schedule": "backup.schedule.set",
    "protection": "site.protect",
    "site": "site.add site.join",
    "source": "source.add",
    "user": "user.add",
    "grant": "grant.set",
    "group": "group.map",
    "identity provider": "provider.set",
    "directory": "directory.set",
    "data network": "cluster.data_network.set",
    "alert receiver": "alert.receiver.add",
}
CREATIONS: Final[dict[str, Created]] = {
    name: kind for kind, names in _CREATIONS.items() for name in names.split()
}
"""By an operation's name, what must not exist if it has ``If-None-Match: *``."""


def gives_etag(operation: Operation) -> bool:
    return (
        operation.answer in TAGGED_RESPONSES
        and operation.dry_run != "always"
        and operation.name not in _RETURN_WHAT_IS_GONE
    )


def takes_if_match(operation: Operation) -> bool:
    is_tagged_read = operation.method == "GET" and gives_etag(operation)
    return is_tagged_read or operation.name in CONDITIONAL_CHANGES


def read_if_match(operation: Operation | None, headers: Headers) -> tuple[str, ...]:
    """Return the tags of a request that has the header. Raises InvalidRequestError.

    *operation* is None for a stream.
    """
    if operation is None or not takes_if_match(operation):
        raise _cannot_check_error(operation.name if operation else "this call")
    lines = (value.decode("latin-1") for name, value in headers if name.lower() == b"if-match")
    try:
        return parse_if_match(lines)
    except ValueError as exc:
        raise InvalidRequestError([("header.If-Match", str(exc))]) from None


def check_if_none_match(name: str, headers: Headers) -> None:
    """Raise InvalidRequestError unless the change *name* can obey the header that it has."""
    lines = {value.strip() for header, value in headers if header.lower() == b"if-none-match"}
    if name not in CREATIONS:
        why = f"{name} cannot check it, and has done nothing; omit the header"
    elif lines != {ANY.encode()}:
        why = "a change takes only *, which means that the resource must not exist"
    elif any(header.lower() == b"if-match" for header, _ in headers):
        why = "it excludes If-Match; send one of them"
    else:
        return
    raise InvalidRequestError([("header.If-None-Match", why)])


def _cannot_check_error(name: str) -> InvalidRequestError:
    why = f"{name} cannot check an ETag, and has done nothing; omit the header"
    return InvalidRequestError([("header.If-Match", why)])


def conditional(services: Services, operation: Operation, handler: Handler) -> Handler:
    """Return *handler*, local or forwarding, so that it obeys the conditions and sets ``etag``."""
    kind = CONDITIONAL_CHANGES.get(operation.name) or TAGGED_RESPONSES.get(operation.answer)
    if kind is None and operation.name not in CREATIONS:
        return handler
    return partial(_run, services, operation, kind, handler)


async def _run(
    services: Services,
    operation: Operation,
    kind: Kind | None,
    handler: Handler,
    caller: Caller,
    request: Any,
) -> Response:
    is_read = operation.method == "GET"
    tags = () if is_read else caller.if_match
    absent = CREATIONS.get(operation.name) if caller.if_none_match else None
    condition = Condition(operation.name, kind, tags, partial(_tag, services, kind), absent)
    here = services.orchestration if tags and handler is operation.handler else None
    if kind == "VM" and here is not None and here.available:
        # Only so that the caller need not wait for a task, or meet a refusal that follows from
        # the other change. Not for cluster records, of which this node's copy may lag.
        vm = here.host.inventory.get(request.vm)
        require_match(kind, tags, condition.tag_of(vm))
        if operation.name in ("vm.delete", "vm.restart") and request.force:
            _check_may_force(vm.name, tags, [one.kind for one in here.host.tasks.active(vm.id)])
    with condition.applied():
        response = await handler(caller, request)
    if tags and not condition.is_checked:
        raise PolicyError(
            f"operation {operation.name} has not checked If-Match",
            remedy="call conditions.check where it writes its record",
        )
    if gives_etag(operation) and not getattr(request, "dry_run", False):
        caller.etag = condition.response_tag(response.get("name"))
    if kind and is_read and caller.if_match:
        _check_read(kind, caller)
    return response


def _check_may_force(vm: str, tags: tuple[str, ...], ahead: list[str]) -> None:
    """Raise VmConflictError if a forced task could power off *vm* and then prove to be stale.

    It cuts a graceful shutdown short as soon as it is queued, before its turn and second check.
    """
    shuts_down = any(
        holding.changes_only_power and holding.ends_guest for holding in map(holding_of, ahead)
    )
    changes = [kind for kind in ahead if not holding_of(kind).changes_only_power]
    if shuts_down and changes and ANY not in tags:
        raise VmConflictError(
            f"cannot force {vm} off with If-Match now",
            why=f"a shutdown is under way, and another task ({changes[0]}) may still change its ETag",
            remedy="wait for the tasks, or stop the VM with `force`; then read it again",
        )


def _check_read(kind: Kind, caller: Caller) -> None:
    if not caller.etag and ANY not in caller.if_match:
        raise StaleETagError(
            f"the {kind} has no ETag now",
            why="its node is down, or runs an earlier release",
            remedy="read it without If-Match",
        )
    require_match(kind, caller.if_match, caller.etag)


def _tag(services: Services, kind: Kind | None, record: Any) -> str:
    assert kind is not None
    if kind != "VM":
        return record_tag(kind, record)
    from novacron.orchestration.host.vm_tag import vm_tag

    assert services.orchestration is not None
    return vm_tag(record, services.orchestration.host.inventory.images)
