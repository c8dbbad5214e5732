"""The ``@operation`` decorator, and the row of the table of operations that it declares."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from novacron.api.errors import InvalidRequestError, NotHereError
from novacron.component import JsonObject
from novacron.record import Record

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.component import Services
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.tasks.queue import Task

Handler = Callable[["Caller", Any], Awaitable[JsonObject]]
"""Takes the caller and the request's record, and answers with plain values or an error of the
taxonomy. It knows no web framework: the caller is allowed, the request valid, a change on record."""

REQUESTS = ("novacron.api.operations.requests", "novacron.orchestration.requests")
"""Modules with requests' records: those about the node, and those about its machines."""
ANSWERS = "novacron.api.operations.answers"


class Operation(Record):
    """One operation. Records are named, not imported: Pydantic makes one in 0.4 ms, and a node that
    nobody asks anything would make a hundred."""

    name: str
    """Stable: OpenAPI's operationId."""
    action: str
    """In :data:`novacron.security.access.policy.RULES`, which says who may."""
    method: str
    path: str
    """Below the prefix. A part in braces is the request's field of that name."""
    handler: Handler
    request: str = "Nothing"
    """Name of the request's record in one of :data:`REQUESTS`."""
    answer: str = "TaskStarted"
    """Name of the answer's record in :data:`ANSWERS`: for the description, and for the tests that hold
    real answers against it."""
    lasts: str = ""
    """The request's field that says how many seconds the call may take beyond what any may."""
    creates: bool = False
    """Whether the answer is a new resource (201)."""
    forgiving: bool = False
    """Whether parameters that it does not know are ignored. Those of the first release are: programs may
    send some."""
    orchestrated: bool = False
    """Whether it needs the records of machines, images and tasks, which are read after READY."""
    gathered: bool = False
    """Whether other nodes may ask for it, to show the whole cluster, although it is not ``orchestrated``. Only for
    operations that change nothing and reveal no secret."""
    dry_run: Literal["never", "always", "on request"] = "never"
    """Whether it only says what its action would do. on request: if the request's field ``dry_run`` is true."""

    @property
    def forwardable(self) -> bool:
        """Whether ``/nodes/NODE/`` before its path has that node answer."""
        return self.orchestrated or self.gathered

    def is_dry_run(self, fields: Mapping[str, Any]) -> bool:
        """For a request with these *fields*, which need not be valid."""
        if self.dry_run == "on request":
            return fields.get("dry_run") is True
        return self.dry_run == "always"

    @property
    def status(self) -> int:
        """The HTTP status of a success."""
        if self.answer == "TaskStarted":
            return 202
        return 201 if self.creates else 200

    @property
    def in_path(self) -> tuple[str, ...]:
        """Fields that the path holds."""
        return tuple(part[1:-1] for part in self.path.split("/") if part.startswith("{"))

    @property
    def has_body(self) -> bool:
        """Whether fields come in a JSON body; else in the query."""
        return self.method in ("POST", "PUT", "PATCH")

    def request_record(self) -> type[BaseModel]:
        return request_record(self.request)

    def answer_record(self) -> type[BaseModel]:
        found: type[BaseModel] = getattr(import_module(ANSWERS), self.answer)
        return found


_Method = TypeVar("_Method", bound=Callable[..., Awaitable[JsonObject]])


def operation(
    name: str, route: str, *, action: str = "", **fields: str | bool
) -> Callable[[_Method], _Method]:
    """Declare a method of a :class:`Group` as the handler of the operation *name*.

    The annotation of its parameter ``request`` names the request's record, and its docstring is the
    public description.

    Args:
      route: Method and path, such as ``POST /vms/{vm}/start``.
      action: The rule that says who may call it; by default the rule called *name*.
      fields: Further fields of :class:`Operation`, such as ``answer``.
    """

    def declare(handler: _Method) -> _Method:
        method, path = route.split()
        request = handler.__annotations__["request"].rpartition(".")[2]
        vars(handler)["row"] = dict(
            fields, name=name, action=action or name, method=method, path=path, request=request
        )
        return handler

    return declare


class Group:
    """The operations on one subject."""

    forgiving = False
    orchestrated = False
    """Defaults for the fields of :class:`Operation` with these names."""

    def __init__(self, services: Services) -> None:
        self._services = services

    def table(self) -> tuple[Operation, ...]:
        """A row for each method under :func:`operation`, in their order."""
        defaults = {"forgiving": self.forgiving, "orchestrated": self.orchestrated}
        return tuple(
            Operation(handler=getattr(self, name), **defaults | method.row)
            for name, method in vars(type(self)).items()
            if hasattr(method, "row")
        )

    @property
    def _orchestration(self) -> Orchestration:
        """Raises:
        NotHereError: this node has none, or it does not serve."""
        found = self._services.orchestration
        if found is None or not found.available:
            raise NotHereError(
                "this node has no virtual machines, images or tasks",
                why="it runs without orchestration"
                if found is None
                else "its component orchestration does not serve",
                remedy="`novacron components` says why",
            )
        return found

    def _started(self, task: Task) -> JsonObject:
        return {"task": self._orchestration.tasks.view(task.id)}


async def opened(services: Services) -> None:
    """Wait for the orchestration to have read its records, which it begins when the node is READY."""
    found = services.orchestration
    if found is not None and found.available:
        await found.opened()


def request_record(name: str) -> type[BaseModel]:
    """The request's record of that *name*."""
    for module in REQUESTS:
        found: type[BaseModel] | None = getattr(import_module(module), name, None)
        if found is not None:
            return found
    raise LookupError(name)


def audited_as(action: str, *, dry_run: bool) -> str:
    """The action in the audit log: a search for migrations must not find their dry runs."""
    return f"{action}.plan" if dry_run else action


def matched(template: str, path: str) -> dict[str, str] | None:
    """The values in *path* for the parts in braces of *template*; None: it is another path. Part by part:
    compiling an expression for each row would cost a boot 5 ms."""
    own, given = template.split("/"), path.split("/")
    if len(own) != len(given):
        return None
    found = {}
    for part, value in zip(own, given, strict=True):
        if part.startswith("{") and value:
            found[part[1:-1]] = value
        elif part != value:
            return None
    return found


def named_node(in_path: dict[str, str], node: str) -> tuple[dict[str, str], str]:
    """*in_path* and the node that the caller means: *node*, unless the machine is given as NAME@NODE."""
    name, at, place = in_path.get("vm", "").rpartition("@")
    return ({**in_path, "vm": name}, place) if at else (in_path, node)


def directed(prefix: str, path: str) -> tuple[str, str]:
    """The node that *path* names in ``/nodes/NODE/…``, or nothing, and the path of the call there."""
    start = f"{prefix}/nodes/"
    node, slash, rest = path.removeprefix(start).partition("/")
    return (node, f"{prefix}/{rest}") if path.startswith(start) and slash and node else ("", path)


def with_node(prefix: str, path: str, node: str) -> str:
    """*path* of a call whose header ``Novacron-Node`` names *node*, in the form ``/nodes/NODE/…``.

    Raises InvalidRequestError: that is no node's name, or the path names another.
    """
    if not path.startswith(prefix + "/"):
        return path
    in_path, rest = directed(prefix, path)
    if "/" in node or in_path.lower() not in ("", node.lower()):
        fault = "the path names another node" if in_path else "it is not a node's name or id"
        raise InvalidRequestError([("header.Novacron-Node", fault)])
    return f"{prefix}/nodes/{node}{rest.removeprefix(prefix)}"
