"""What the OpenAPI document says of an operation is what it takes, and what it answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.api.operations.responses import Response
from novacron.data_directory import DataDirectory
from novacron.security import Role
from tests.api.calling import calling
from tests.api.conftest import Node
from tests.api.routes import OPERATIONS, described

NAMES = {
    "vm": "web",
    "replica": "db",
    "entry": "3f2a9c1e",
    "image": "debian-12",
    "task": "c0ffee",
    "wait": 0,
    "name": "security",
    "key": "api.port",
    "id": "ab54",
    "node": "gone",
    "nic": "52:54:00:00:00:01",
}
"""What there is on the stand-in; and nobody waits."""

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
    "transfer.start",
    "vm.name.release",
}
ROWS = [row for row in OPERATIONS if row.name not in _OTHERS and not row.name.startswith("token.")]
"""Those whose request is right where its description is: paths, say, must also be allowed. What they answer
is held to its description in the tests of each."""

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
        return st.integers(least, most)
    if kind == "number":
        return st.floats(
            schema.get("minimum", schema.get("exclusiveMinimum")),
            schema.get("maximum"),
            exclude_min="exclusiveMinimum" in schema,
        )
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
def requests(draw: Callable[[Any], Any]) -> tuple[Any, str, dict[str, Any], Any]:
    """An operation, and a path, query and body that its description allows."""
    row = draw(st.sampled_from(ROWS))
    operation = DOCUMENT["paths"][f"/api/v1{row.path}"][row.method.lower()]
    path, query = f"/api/v1{row.path}", {}
    for parameter in operation["parameters"]:
        name = parameter["name"]
        if name not in NAMES and not parameter["required"] and draw(st.booleans()):
            continue
        value = NAMES[name] if name in NAMES else draw(values(parameter["schema"]))
        if parameter["in"] == "path":
            path = path.replace(f"{{{name}}}", quote(str(value), safe=""))
        elif value is not None:
            query[name] = value
    if "requestBody" not in operation:
        return row, path, query, None
    schema = operation["requestBody"]["content"]["application/json"]["schema"]
    return row, path, query, draw(values(schema))


@settings(max_examples=40)
@given(st.lists(requests(), min_size=1, max_size=15))
def test_what_the_description_allows_is_taken_and_answered_as_described(
    new_data_directory: Callable[[], DataDirectory], made: list[Any]
) -> None:
    trio.run(call_all, new_data_directory(), made)


async def call_all(directory: DataDirectory, made: list[Any]) -> None:
    node = Node(directory)
    assert node.orchestration is not None
    node.orchestration.peers.board.node("gone")
    async with trio.open_nursery() as nursery:
        await node.security.initialize(nursery)
        async with calling(node, Role.ADMIN, rate_limit=1e6, rate_burst=10**6) as client:
            for row, path, query, body in made:
                answer = await client.request(row.method, path, params=query, json=body)
                assert answer.status_code == row.status, (path, query, body, answer.text)
                row.answer_record().model_validate_json(answer.content)
        await node.security.shutdown()
        nursery.cancel_scope.cancel()


def test_every_member_of_an_answer_is_in_the_description() -> None:
    schemas = DOCUMENT["components"]["schemas"]
    kinds = Response.__subclasses__()
    # Private ones only carry a VM's settings into the answers that extend them.
    kinds += [one for kind in kinds if kind.__name__[0] == "_" for one in kind.__subclasses__()]
    for kind in (kind for kind in kinds if kind.__name__[0] != "_"):
        assert schemas[kind.__name__]["description"]
