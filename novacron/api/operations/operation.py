"""The ``@operation`` decorator and the operation table entries that it declares."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import cache, partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from novacron.api.errors import InvalidRequestError, NotHereError
from novacron.component import Component, NodeView
from novacron.parsing.project_names import SEPARATOR
from novacron.record import Record
from novacron.security.access.resources import is_restricted

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron import responses
    from novacron.api.logins.wiring import LoginServices
    from novacron.api.operations.caller import Caller
    from novacron.cache import Cache
    from novacron.cluster.state.component import StateComponent
    from novacron.cluster.tokens.component import ClusterTokens
    from novacron.cluster.trust.component import ClusterTrust
    from novacron.config.component import Configuration
    from novacron.data_directory import DataDirectory
    from novacron.database import Database
    from novacron.dwcp import Dwcp
    from novacron.environment import Environment, Identity, Resources
    from novacron.monitoring import Monitoring
    from novacron.network import Network
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.feature import Feature, FeatureServices
    from novacron.orchestration.host import Host
    from novacron.security import Principal, Security
    from novacron.tasks.queue import Task

Response = Mapping[str, object]
"""Any type of :mod:`novacron.responses`, to code that only passes it on."""
Handler = Callable[["Caller", Any], Awaitable[Response]]
"""Takes the caller and request record; returns the response or raises a NovaCronError. The call is
already authorised, validated and, if it is a change, audited."""

REQUEST_MODULES = (
    "novacron.api.operations.base_requests",
    "novacron.api.operations.requests",
    "novacron.orchestration.frame.requests",
    "novacron.orchestration.nodes.requests",
    "novacron.orchestration.storage.requests",
    "novacron.orchestration.storage.images.requests",
    "novacron.orchestration.networks.requests",
    "novacron.orchestration.migration.requests",
    "novacron.orchestration.availability.drains.requests",
    "novacron.orchestration.scheduler.balancing.requests",
    "novacron.orchestration.scheduler.requests",
    "novacron.orchestration.nodes.shutdown.requests",
    "novacron.orchestration.vms.metrics.requests",
    "novacron.orchestration.imports.requests",
    "novacron.orchestration.availability.replication.requests",
    "novacron.orchestration.sites.protection.requests",
    "novacron.orchestration.sites.recovery.requests",
    "novacron.orchestration.sites.migration.requests",
    "novacron.orchestration.availability.failover.requests",
    "novacron.orchestration.backups.requests",
    "novacron.orchestration.saved_files.requests",
    "novacron.orchestration.imports.sources.requests",
    "novacron.orchestration.storage.ceph.requests",
    "novacron.orchestration.storage.lvm.requests",
    "novacron.orchestration.projects.requests",
    "novacron.orchestration.sites.pairing.requests",
    "novacron.orchestration.checks.doctor.requests",
    "novacron.orchestration.nodes.addresses.requests",
    "novacron.orchestration.checks.selftest.requests",
    "novacron.api.operations.login_requests",
    "novacron.api.operations.provider_requests",
    "novacron.api.operations.directory_requests",
    "novacron.api.operations.token_requests",
    "novacron.monitoring.alerts.requests",
    "novacron.api.operations.log_requests",
)
RESPONSE_MODULE = "novacron.api.operations.response_models"

SECRET_RESPONSES = frozenset(
    {
        "ClusterBackupPart",
        "CreatedJoinToken",
        "CreatedToken",
        "Executed",
        "ProviderTest",
        "ProviderTestBegun",
        "RotatedToken",
        "SavedFolder",
        "SavedVolumeList",
        "SiteInvitation",
        "UserSecrets",
    }
)
"""The responses that may hold a secret, and so are never stored for an ``Idempotency-Key``."""
_WITHOUT_KEYS = (
    "login.password",
    "login.redirect.",
    "login.device.",
    "node.join",
    "cluster.recover",
)
"""How the operations begin that have no caller to own a key, or no quorum to store one."""

_Declared = TypeVar("_Declared", bound=Callable[..., Awaitable[object]])


class Access(Record):
    """What an operation means for projects; :mod:`novacron.api.projects` enforces it."""

    is_open: bool
    """Whether the members of a project may call it."""
    fields: str
    shows: str

    def needs_guard(self, principal: Principal, request: object) -> bool:
        """Return whether projects play a part in a call; most calls skip that code."""
        if is_restricted(principal.resources):
            return not self.is_open or bool(self.fields) or self.shows != "all"
        if principal.project:
            return bool(self.fields) or self.shows != "all"
        # `Shop_web` and `default_web` are not how those names are stored.
        return any(_has_separator(request, path) for path in _paths_with_kind(self.fields))


@cache
def _paths_with_kind(fields: str) -> tuple[tuple[str, ...], ...]:
    declared = (word.partition(":") for word in fields.split())
    return tuple(tuple(path.split(".")) for path, _, kind in declared if kind)


def _has_separator(value: object, path: tuple[str, ...]) -> bool:
    if isinstance(value, tuple):
        return any(_has_separator(item, path) for item in value)
    if path and value is not None:
        return _has_separator(getattr(value, path[0]), path[1:])
    return isinstance(value, str) and SEPARATOR in value


def members(fields: str = "", *, shows: str = "named") -> Callable[[_Declared], _Declared]:
    """Open the decorated handler's operation or stream to the members of projects.

    *fields* lists every field of the request, nested ones as ``nics.network``. One that names a
    resource is followed by its kind in :data:`novacron.api.projects.references.KINDS`, as in
    ``"vm:vm name:new-beside snapshot start"``; the subject of the call comes first.

    *shows* is the response's filter in :data:`novacron.api.projects.views.VIEWS`. ``named`` needs
    none, as it is only about what the request names; nor does ``all``, which is about no project.
    """
    return partial(_declare, Access(True, fields, shows))


def closed(fields: str = "", *, shows: str = "all") -> Callable[[_Declared], _Declared]:
    """Deny the decorated handler's operation to members. Others get *fields* in their project."""
    return partial(_declare, Access(False, fields, shows))


def _declare(access: Access, handler: _Declared) -> _Declared:
    vars(handler)["access"] = access
    return handler


UNDECLARED = Access(False, "", "all")


def access_of(handler: object) -> Access:
    """Return what :func:`members` or :func:`closed` has declared; without either, it is closed."""
    found: Access = getattr(handler, "access", UNDECLARED)
    return found


class Operation(Record):
    """One API operation, whose request and response records are referenced by name.
    They load lazily: Pydantic takes 0.4 ms to build each, and there are a hundred."""

    name: str  # Stable: OpenAPI's operationId.
    action: str
    """The rule in :data:`novacron.security.access.policy.RULES` that authorises the call."""
    method: str
    path: str
    """Relative to the API prefix. A segment in braces is the request field of that name."""
    handler: Handler
    request: str = "Nothing"
    """Name of the request record in one of :data:`REQUEST_MODULES`."""
    answer: str = "TaskStarted"
    """Name of the response's type in :mod:`novacron.responses`."""
    lasts: str = ""
    """The request's attribute with the seconds by which the call may exceed the request timeout."""
    creates: bool = False  # Whether the response is a new resource (201).
    forgiving: bool = False
    """Whether unknown parameters are ignored, for compatibility with the first release."""
    orchestrated: bool = False
    """Whether it needs the VM, image and task records, and can be forwarded to another node."""
    gathered: bool = False
    """Whether peers may call it for a cluster-wide view although it is not ``orchestrated``. Only
    for read-only operations that reveal no secret."""
    dry_run: Literal["never", "always", "on request"] = "never"
    """Whether the call is a dry run. on request: if the request's field ``dry_run`` is true."""
    at_voter: Literal["", "any", "first", "if needed"] = ""
    """Which voter serves it, having checked the caller's proof; see ``api/logins/relay.py``.
    if needed: only after its handler has raised VoterRequiredError, which must precede any change."""

    @property
    def access(self) -> Access:
        return access_of(self.handler)

    @property
    def forwardable(self) -> bool:
        """Whether the path prefix ``/nodes/NODE/`` forwards the call to that node."""
        return self.orchestrated or self.gathered

    def is_dry_run(self, fields: Mapping[str, Any]) -> bool:
        """Return whether a request with these *fields*, valid or not, is a dry run."""
        if self.dry_run == "on request":
            return fields.get("dry_run") is True
        return self.dry_run == "always"

    @property
    def repeats(self) -> Literal["replayed", "withheld", "refused", "ignored"]:
        """What an ``Idempotency-Key`` does. withheld: it runs once, but no response is replayed."""
        if self.method == "GET" or self.dry_run == "always":
            return "ignored"
        if self.name.startswith(_WITHOUT_KEYS):
            return "refused"
        return "withheld" if self.answer in SECRET_RESPONSES else "replayed"

    @property
    def takes_idempotency_key(self) -> bool:
        return self.repeats in ("replayed", "withheld")

    @property
    def starts_task(self) -> bool:
        """Whether its change is a task. Until it queues that, its handler must be safe to repeat."""
        return self.answer == "TaskStarted"

    @property
    def status(self) -> int:
        """The HTTP status of a successful call."""
        if self.starts_task:
            return 202
        return 201 if self.creates else 200

    @property
    def path_fields(self) -> tuple[str, ...]:
        """The names of the request fields that appear in the URL path."""
        return tuple(part[1:-1] for part in self.path.split("/") if part.startswith("{"))

    @property
    def has_body(self) -> bool:
        """Whether the request fields are sent in a JSON body rather than the query string."""
        return self.method in ("POST", "PUT", "PATCH")

    def request_record(self) -> type[BaseModel]:
        """Return the Pydantic class of this operation's request, with the parameters of a list."""
        if self.method != "GET":
            return self.handler_record()
        from novacron.api.lists.parameters import with_list_parameters

        return with_list_parameters(self.handler_record(), self.answer)

    def handler_record(self) -> type[BaseModel]:
        """Return the Pydantic class of the request as the handler and other nodes get it."""
        return request_record(self.request)

    def answer_record(self) -> type[BaseModel]:
        """Return the Pydantic class of this operation's response."""
        found: type[BaseModel] = getattr(import_module(RESPONSE_MODULE), self.answer)
        return found


Objects = TypeVar("Objects", bound="FeatureServices")
_Method = TypeVar("_Method", bound=Callable[..., Awaitable[Response]])


def operation(
    name: str, route: str, *, action: str = "", **fields: str | bool
) -> Callable[[_Method], _Method]:
    """Declare a method of a :class:`Group` as the handler of the operation *name*.

    The annotation of its parameter ``request`` names the request's record, its return annotation
    the response, and its docstring is the public description. *route* is like ``POST /vms/{vm}/start``;
    *action* is the access rule, by default *name*; *fields* are further fields of :class:`Operation`.
    """

    def mark_as_operation_handler(handler: _Method) -> _Method:
        """Attach the API operation's name, route and types to its handler method."""
        method, path = route.split()
        row = dict(fields, name=name, action=action or name, method=method, path=path)
        for field, annotation in (("request", "request"), ("answer", "return")):
            row[field] = handler.__annotations__[annotation].rpartition(".")[2]
        vars(handler)["row"] = row
        return handler

    return mark_as_operation_handler


class Services(Record):
    """The node's components, as used by the operation handlers."""

    node: NodeView
    identity: Identity
    security: Security
    database: Database
    cache: Cache | None
    network: Network | None
    trust: ClusterTrust | None
    dwcp: Dwcp | None
    environment: Environment
    configuration: Configuration
    directory: DataDirectory
    api: Component
    cluster_tokens: ClusterTokens | None = None  # None if the nodes share no database.
    orchestration: Orchestration | None = None
    state: StateComponent | None = None
    monitoring: Monitoring | None = None
    resources: Resources | None = None
    logins: Callable[[], LoginServices] | None = None  # Built by the first call.

    def use_logins(self) -> LoginServices:
        assert self.logins is not None
        return self.logins()

    async def older_nodes(self, spec_version: int) -> list[str]:
        """Return the names of the nodes whose release is known to lack *spec_version*."""
        orchestration = self.orchestration
        if not orchestration or not orchestration.available or orchestration.context.is_standalone:
            return []
        peers = (await orchestration.hooks.peer_releases.use())()
        return sorted(one.name for one in peers if one.spec_version < spec_version)


class Group:
    """A group of related API operations."""

    forgiving = False
    orchestrated = False
    """Defaults for the fields of :class:`Operation` with these names."""

    def __init__(self, services: Services) -> None:
        self._services = services

    def table(self) -> tuple[Operation, ...]:
        """Return an Operation for each method decorated with :func:`operation`, in source order."""
        defaults = {"forgiving": self.forgiving, "orchestrated": self.orchestrated}
        return tuple(
            Operation(handler=getattr(self, name), **defaults | method.row)
            for name, method in vars(type(self)).items()
            if hasattr(method, "row")
        )

    @property
    def _orchestration(self) -> Orchestration:
        """Return the orchestration component, or raise NotHereError if it is unavailable."""
        found = self._services.orchestration
        if found is None or not found.available:
            raise NotHereError(
                "VMs, images and tasks are unavailable on this node",
                why="the node runs without the orchestration component"
                if found is None
                else "the orchestration component is not running",
                remedy="run `novacron components` to see why",
            )
        return found

    @property
    def _host(self) -> Host:
        return self._orchestration.host

    async def _use(self, kind: type[Feature[Objects]]) -> Objects:
        """Return the objects of a feature. Raises VmUnavailableError while its component is down."""
        return await self._orchestration.feature(kind).use()

    def _task_response(self, task: Task) -> responses.TaskStarted:
        from novacron.orchestration.host.costs import task_started

        return task_started(self._host, task)


async def wait_for_orchestration(services: Services) -> None:
    """Wait until the node is READY; the API listens a moment earlier."""
    found = services.orchestration
    if found is not None and found.available:
        await found.wait_open()


@cache
def request_record(name: str) -> type[BaseModel]:
    """Return the request record class called *name*."""
    for module in REQUEST_MODULES:
        found: type[BaseModel] | None = getattr(import_module(module), name, None)
        if found is not None:
            return found
    raise LookupError(name)


def audit_action(action: str, *, dry_run: bool) -> str:
    """Return the action name for the audit log, where dry runs get the suffix ``.plan``."""
    return f"{action}.plan" if dry_run else action


def match_path(template: str, path: str) -> dict[str, str] | None:
    """Match *path* against a route *template* and return its parameters, or None.
    Avoids regular expressions: compiling one per route would add 5 ms to boot."""
    own, actual = template.split("/"), path.split("/")
    if len(own) != len(actual):
        return None
    found = {}
    for part, value in zip(own, actual, strict=True):
        if part.startswith("{") and value:
            found[part[1:-1]] = value
        elif part != value:
            return None
    return found


def split_vm_node(in_path: dict[str, str], node: str) -> tuple[dict[str, str], str]:
    """Return the path fields and target node, which is *node* unless the VM is NAME@NODE."""
    name, at, place = in_path.get("vm", "").rpartition("@")
    return ({**in_path, "vm": name}, place) if at else (in_path, node)


def split_node_prefix(prefix: str, path: str) -> tuple[str, str]:
    """Split a ``/nodes/NODE/…`` path into the node ("" if none) and the path on that node."""
    start = f"{prefix}/nodes/"
    node, slash, rest = path.removeprefix(start).partition("/")
    return (node, f"{prefix}/{rest}") if path.startswith(start) and slash and node else ("", path)


def add_node_prefix(prefix: str, path: str, node: str) -> str:
    """Rewrite *path* as ``/nodes/NODE/…``; raise InvalidRequestError on a bad or conflicting node."""
    if not path.startswith(prefix + "/"):
        return path
    in_path, rest = split_node_prefix(prefix, path)
    if "/" in node or in_path.lower() not in ("", node.lower()):
        fault = "the path names a different node" if in_path else "invalid node name or id"
        raise InvalidRequestError([("header.Novacron-Node", fault)])
    return f"{prefix}/nodes/{node}{rest.removeprefix(prefix)}"
