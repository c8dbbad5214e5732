"""Every operation says what it means for projects, and every field that members may send."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import get_args

import pytest
from pydantic import BaseModel

from novacron.api.operations.operation import UNDECLARED, access_of, closed, members
from novacron.api.projects.fields import kinds_of
from novacron.api.projects.references import KINDS
from novacron.api.projects.views import VIEWS
from novacron.api.websocket.streams import Streams
from novacron.orchestration.frame.requests import NewNic, OfVm
from novacron.orchestration.saved_files.requests import OfSavedDisks
from novacron.security import Role
from novacron.security.access.policy import RULES
from tests.api.routes import OPERATIONS

ROWS = (*OPERATIONS, *Streams(None).list_stream_operations())
RESOURCE_FIELDS = {"vm", "image", "iso", "network", "source", "replica", "task", "entry", "pool"}
"""A field with one of these names that claims to name nothing is a mistake."""


def records_in(annotation) -> Iterator[type[BaseModel]]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    for argument in get_args(annotation):
        yield from records_in(argument)


def paths_of(record: type[BaseModel]) -> Iterator[str]:
    for name, field in record.model_fields.items():
        nested = [path for one in records_in(field.annotation) for path in paths_of(one)]
        yield from [f"{name}.{path}" for path in nested] or [name]


def faults(row) -> Iterator[str]:
    access = row.access
    if access is UNDECLARED:
        yield "has neither @members nor @closed"
    # The parameters of lists never reach the guard: they apply to what it has let through.
    record = getattr(row, "handler_record", row.request_record)()
    kinds, paths = kinds_of(access.fields), set(paths_of(record))
    yield from (f"declares {path}, which its request lacks" for path in kinds if path not in paths)
    yield from (f"has the unknown kind {one}" for one in kinds.values() if one and one not in KINDS)
    if access.shows not in VIEWS:
        yield f"has the unknown filter {access.shows}"
    if not access.is_open:
        return
    yield from (f"does not declare the field {path}" for path in sorted(paths - kinds.keys()))
    for path, kind in kinds.items():
        if not kind and path.rpartition(".")[2] in RESOURCE_FIELDS:
            yield f"gives {path} no kind"
    if access.shows == "named" and not any(kinds.values()):
        yield "names nothing, and has no filter"
    if RULES[row.action].role is Role.ADMIN:
        yield "is open to members, who are never administrators"


def test_every_operation_and_stream_is_declared() -> None:
    assert [f"{row.name} {fault}" for row in ROWS for fault in faults(row)] == []


def test_every_kind_and_filter_is_in_use() -> None:
    assert {kind for row in ROWS for kind in kinds_of(row.access.fields).values()} == {"", *KINDS}
    assert {row.access.shows for row in ROWS} == set(VIEWS)


class Mirror(OfVm):
    twin: str
    nics: tuple[NewNic, ...] | None = None


NIC = " ".join(f"nics.{name}" for name in NewNic.model_fields if name != "network")
COMPLETE = f"vm:vm twin:vm nics.network:network {NIC}"


@pytest.mark.parametrize(
    ("declare", "action", "expected"),
    [
        (members(COMPLETE), "vm.edit", []),
        (closed(), "vm.edit", []),
        (lambda handler: handler, "vm.edit", ["has neither @members nor @closed"]),
        (
            members(f"vm:vm nics.network:network {NIC}"),
            "vm.edit",
            ["does not declare the field twin"],
        ),
        (members(f"vm:vm twin:vm {NIC}"), "vm.edit", ["does not declare the field nics.network"]),
        (members(f"vm:vm twin:vm nics.network {NIC}"), "vm.edit", ["gives nics.network no kind"]),
        (members(f"{COMPLETE} gone"), "vm.edit", ["declares gone, which its request lacks"]),
        (members(f"{COMPLETE} twin:vn"), "vm.edit", ["has the unknown kind vn"]),
        (members(COMPLETE, shows="some"), "vm.edit", ["has the unknown filter some"]),
        (members(COMPLETE), "token.create", ["is open to members, who are never administrators"]),
    ],
)
def test_a_planted_offence_is_found(declare, action, expected) -> None:
    async def handler(caller, request): ...

    row = SimpleNamespace(
        access=access_of(declare(handler)), action=action, request_record=lambda: Mirror
    )
    assert list(faults(row)) == expected


def test_a_list_without_a_filter_is_found() -> None:
    async def handler(caller, request): ...

    class Nothing(BaseModel): ...

    row = SimpleNamespace(
        access=access_of(members()(handler)), action="vm.read", request_record=lambda: Nothing
    )
    assert list(faults(row)) == ["names nothing, and has no filter"]


def test_the_gate_resolves_the_vm_of_every_request_that_expects_an_id() -> None:
    expecting = {row.name for row in ROWS if issubclass(row.request_record(), OfVm | OfSavedDisks)}
    assert expecting == {row.name for row in ROWS if kinds_of(row.access.fields).get("vm") == "vm"}
