"""What the OpenAPI document says of an operation is what it takes, and what it answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, is_typeddict
from urllib.parse import quote

import httpx
import numpy  # noqa: F401  # Hypothesis fails if the node imports it meanwhile in another thread.
import pytest
import trio
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from novacron import responses
from novacron.api.lists.table import LISTS
from novacron.api.operations import Operation
from novacron.api.rest.router import Router
from novacron.security import Role
from novacron.security.access.policy import CONFIDENTIAL_ACTIONS
from tests.api.calling import calling
from tests.api.nodes import Node
from tests.api.routes import OPERATIONS, described
from tests.api.vm_layer import Vm
from tests.sampling import EVERY

NAMES = {
    "vm": "web",
    "image": "debian-12",
    "wait": 0,
    "name": "security",
    "key": "api.port",
    "node": "one",
    "nic": "52:54:00:00:00:01",
    "id": "ab54",
    "task": "c0ffee",
    "entry": "3f2a9c1e",
    "replica": "db",
}
"""What the node has, or at least valid names; and nobody waits."""

_OTHERS = {
    "boot.report",
    "certificate.renew",
    "certificate.revoke",
    "join_token.create",
    "cluster.backup",
    "cluster.recover",
    "cluster.restore",
    "cluster.upload_backup",
    "node.join",
    "node.remove",
    "source.scan",
    "transfer.start",
    "vm.name.release",
    *(row.name for row in OPERATIONS if row.action in CONFIDENTIAL_ACTIONS),  # These need TLS.
}
ROWS = [row for row in OPERATIONS if row.name not in _OTHERS and not row.name.startswith("token.")]
"""Those whose request is right where its description is: paths, say, must also be allowed."""
HARMLESS = {"environment.refresh", "node.cordon", "node.uncordon", "vm.stop", "pool.check"}
"""The changes that are carried out. With invented fields, others would boot or delete VMs."""

DOCUMENT = described()


def values(schema: dict[str, Any]) -> st.SearchStrategy[Any]:
    """What *schema* allows, as far as it says."""
    if "$ref" in schema:
        return values(DOCUMENT["components"]["schemas"][schema["$ref"].rpartition("/")[2]])
    if "anyOf" in schema:
        return st.one_of([values(one) for one in schema["anyOf"]])
    if "enum" in schema:
        return st.sampled_from(schema["enum"])
    kind = schema["type"]
    if kind == "integer":
        least = schema.get("minimum", schema.get("exclusiveMinimum", -1) + 1)
        most = schema.get("maximum", schema.get("exclusiveMaximum", 2**63) - 1)
        gap = schema.get("not", {"minimum": 1, "maximum": 0})
        return st.integers(least, most).filter(
            lambda one: not gap["minimum"] <= one <= gap["maximum"]
        )
    if kind == "number":
        return st.floats(
            schema.get("minimum", schema.get("exclusiveMinimum")),
            schema.get("maximum", schema.get("exclusiveMaximum")),
            exclude_min="exclusiveMinimum" in schema,
            exclude_max="exclusiveMaximum" in schema,
            allow_nan=False,  # JSON has no such numbers.
            allow_infinity=False,
        )
    if schema.get("format") == "vlans":
        return st.sampled_from(["", "none", "all", "1", "10,20-29", "4094"])
    if schema.get("format") == "host-port":
        return st.sampled_from(["dr.example:7402", "192.0.2.1:7402", "[2001:db8::1]:7402"])
    if kind == "string":
        least, most = schema.get("minLength", 0), schema.get("maxLength", 40)
        if "pattern" in schema:
            texts = st.from_regex(
                schema["pattern"], fullmatch=True, alphabet=st.characters(codec="ascii")
            )
            return texts.filter(lambda text: least <= len(text) <= most)
        return st.text(st.characters(codec="utf-8"), min_size=least, max_size=min(most, 40))
    if kind == "array":
        least, most = schema.get("minItems", 0), schema.get("maxItems", 3)
        return st.lists(values(schema["items"]), min_size=least, max_size=max(least, min(most, 3)))
    if kind == "object":
        needed = set(schema.get("required", ()))
        members = {name: values(of) for name, of in schema.get("properties", {}).items()}
        return st.fixed_dictionaries(
            {name: of for name, of in members.items() if name in needed},
            optional={name: of for name, of in members.items() if name not in needed},
        )
    return {"boolean": st.booleans(), "null": st.none()}[kind]


@st.composite
def requests(draw: Callable[[Any], Any], row: Operation) -> tuple[str, dict[str, Any], Any]:
    """A path, query and body that the description of *row* allows."""
    operation = DOCUMENT["paths"][f"/api/v1{row.path}"][row.method.lower()]
    path, query = f"/api/v1{row.path}", {}
    for parameter in operation["parameters"]:
        name = parameter["name"]
        if name not in NAMES and not parameter["required"] and draw(st.booleans()):
            continue
        if row.answer in LISTS and name == "cursor":
            continue  # Only a page gives one.
        if row.answer in LISTS and name in (filters := LISTS[row.answer].filters):
            value = draw(st.sampled_from([*(filters[name].choices or ["web", "a, b"]), "*"]))
        else:
            value = NAMES[name] if name in NAMES else draw(values(parameter["schema"]))
        if parameter["in"] == "path":
            assume(str(value).strip(".") and "/" not in str(value))  # These make another route.
            path = path.replace(f"{{{name}}}", quote(str(value), safe=""))
        elif value is not None:
            query[name] = value
    if "requestBody" not in operation:
        return path, query, None
    schema = operation["requestBody"]["content"]["application/json"]["schema"]
    return path, query, draw(values(schema))


async def test_what_the_description_allows_is_taken_and_answered_as_described(
    node: Node, monkeypatch: pytest.MonkeyPatch, web: Vm
) -> None:
    perform = Router.perform

    async def perform_if_harmless(router: Router, operation: Operation, *rest: Any) -> Any:
        if is_performed(operation):
            return await perform(router, operation, *rest)
        return {}

    def check(client: httpx.AsyncClient, row: Operation) -> None:
        @settings(max_examples=30 if EVERY else 2)
        @given(requests(row))
        def check_one(made: tuple[str, dict[str, Any], Any]) -> None:
            trio.from_thread.run(call, client, row, *made)

        check_one()

    monkeypatch.setattr(Router, "perform", perform_if_harmless)
    # Every operation is called, so that a new one cannot change which others are checked.
    for row in ROWS:
        async with calling(node, Role.ADMIN) as client:
            await trio.to_thread.run_sync(check, client, row)


def is_performed(row: Operation) -> bool:
    return row.method == "GET" or row.name in HARMLESS


async def call(
    client: httpx.AsyncClient, row: Operation, path: str, query: dict[str, Any], body: Any
) -> None:
    answer = await client.request(row.method, path, params=query, json=body)
    # The request was valid, but names something that the node does not have.
    if answer.status_code == 404 and answer.json()["missing"] not in ("route", "unknown"):
        return
    # A schema cannot say that a selection of copies needs one of its optional fields.
    if answer.status_code == 422 and "nothing is selected" in answer.text:
        return
    # Nor that saved files need one of three origins.
    if answer.status_code == 422 and "or vm and snapshot, or site_copy" in answer.text:
        return
    if answer.status_code == 503 and "keeps no log file" in answer.text:
        return
    if answer.status_code == 409 and row.name == "vm.import.read":  # web was never imported.
        return
    assert answer.status_code == row.status, (path, query, body, answer.text)
    if is_performed(row):
        row.answer_record().model_validate_json(answer.content)


def test_the_openapi_document_describes_every_response_type() -> None:
    schemas = DOCUMENT["components"]["schemas"]
    kinds = {kind for kind in vars(responses).values() if is_typeddict(kind)}
    kinds -= {kind for kind in kinds if kind.__module__ == responses.task_results.__name__}
    parts = {"ListedSettings", "OtherSettings", "OnNode", "MeasuredPath", "UsageFigures"}
    parts |= {"TokenMetadata", "TokenOrigin", "ImageFile", "Commitment", "CopyAge", "Page"}
    parts |= {"Planned", "VmPromises"}
    for kind in (kind for kind in kinds if kind.__name__ not in parts):
        assert schemas[kind.__name__]["description"]
