"""The document that a node serves has every call, admits every valid request, and describes every response."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, cast

import pytest

from novacron.api.errors import InvalidRequestError
from novacron.api.operations import Operation, response_models
from novacron.api.operations.operation import Services, split_vm_node
from novacron.api.operations.tags import TAGS, tag_of
from novacron.api.rest.call import PREFIX, SESSION_PATH
from novacron.api.rest.probes import PROBES
from novacron.api.rest.served_openapi import served_document
from novacron.api.rest.validation import parse_query, parse_request
from novacron.api.websocket.streams import StreamOperation, Streams
from novacron.orchestration.saved_files.requests import OfSavedDisks
from novacron.orchestration.sites.recovery.requests import SiteSelection
from tests.api.calling import base_url
from tests.api.json_schema import check_response, faults, resolved
from tests.api.nodes import Node
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import create_vm, done
from tests.orchestration.saved_files.stand_in import stand_in_readers

FILES = [
    row
    for row in Streams(cast(Services, None)).list_stream_operations()
    if row.uploads or row.downloads
]
ROWS = [*OPERATIONS, *FILES]

VALUES: list[Any] = [
    *(None, True, False, -1, 0, 1, 1.0, 0.5, 22, 3600, 2**26, 2**40, 2**53, 2**63),
    *("", " ", "1", "60", "1.5", "1e3", "true", "2G", "512MiB", "30s", "5m", "800Mbit", "off"),
    *("web", "WEB", " web", "web\n", "wéb", "web@b", "web@B.example", "web@", "x" * 129),
    *("ab54", "AB54", "AB" * 32, "ab" * 32, "http://a/b", "HTTP://a/b", "viewer", "Haswell,+pcid"),
    *([], ["web"], ["WEB", "db"], [1], {}, {"rack": "a"}, {"rack": 1}),
    [{"host_port": 80, "guest_port": 80}],
    [{"host_port": "80", "guest_port": 80, "protocol": "TCP"}],
]
"""What people write; each is tried in every field."""


@pytest.fixture(scope="module")
def document() -> dict[str, Any]:
    return json.loads(json.dumps(served_document(OPERATIONS, "")))


def method_of(row: Operation | StreamOperation) -> str:
    return row.method.lower() if isinstance(row, Operation) else "put" if row.uploads else "get"


def call_of(document: dict[str, Any], row: Operation | StreamOperation) -> dict[str, Any]:
    return document["paths"][PREFIX + row.path][method_of(row)]


def test_the_document_has_exactly_the_calls_that_are_routed(document: dict[str, Any]) -> None:
    routed = {(method_of(row), PREFIX + row.path) for row in ROWS}
    routed |= {("get", path) for path in PROBES}
    routed |= {(method, SESSION_PATH) for method in ("get", "post", "delete")}
    paths = document["paths"]
    assert {(method, path) for path in paths for method in paths[path]} == routed
    assert len({call["operationId"] for path in paths.values() for call in path.values()}) == len(
        routed
    )
    for row in ROWS:
        headers = [one["name"] for one in call_of(document, row)["parameters"]]
        assert ("Novacron-Node" in headers) == (isinstance(row, StreamOperation) or row.forwardable)


def calls_by_name(document: dict[str, Any]) -> dict[str, Any]:
    return {
        call["operationId"]: call for path in document["paths"].values() for call in path.values()
    }


def headers_of(call: dict[str, Any]) -> set[str]:
    return {one["name"] for one in call["parameters"] if one["in"] == "header"}


def test_every_call_has_one_described_tag(document: dict[str, Any]) -> None:
    calls = calls_by_name(document)
    untagged = [name for name, call in calls.items() if len(call["tags"]) != 1]
    assert not untagged, "add the beginning of each name to novacron/api/operations/tags.py"
    described = [tag["name"] for tag in document["tags"] if tag["description"]]
    assert sorted(described) == sorted({call["tags"][0] for call in calls.values()})


def test_every_prefix_belongs_to_one_tag_and_has_a_call(document: dict[str, Any]) -> None:
    prefixes = [prefix for tag in TAGS for prefix in tag.prefixes.split()]
    assert len(set(prefixes)) == len(prefixes)
    for prefix in prefixes:
        assert any(f"{name}.".startswith(f"{prefix}.") for name in calls_by_name(document)), prefix


@pytest.mark.parametrize(
    ("name", "tag"),
    [
        ("vm.create", "vms"),
        ("vm.disk.add", "disks"),
        ("cluster.vm.list", "vms"),
        ("cluster.read", "cluster"),
        ("vmx.read", None),
    ],
)
def test_the_longest_prefix_of_whole_words_chooses_the_tag(name: str, tag: str | None) -> None:
    assert getattr(tag_of(name), "name", None) == tag


async def test_the_header_of_the_project_is_declared_where_the_node_heeds_it(
    node: Node, document: dict[str, Any]
) -> None:
    calls = calls_by_name(document)
    for name in ("vm.create", "vm.delete", "network.create", "image.upload", "vm.export"):
        assert "Novacron-Project" in headers_of(calls[name]), name
    for stream in document["x-novacron"]["streams"]:
        assert [one["name"] for one in stream["parameters"]].count("project") == 1
    lists = [row for row in OPERATIONS if row.method == "GET" and not row.path_fields]
    heeded = set()
    async with node.client() as client:
        for row in lists:
            response = await client.get(row.path, headers={"Novacron-Project": "nosuch"})
            if response.status_code == 404 and "nosuch" in response.json()["detail"]:
                heeded.add(row.name)
    assert heeded == {
        row.name for row in lists if "Novacron-Project" in headers_of(calls[row.name])
    }
    assert {"vm.list", "cluster.vm.list", "network.list"} <= heeded


def test_keys_and_etags_are_declared_where_they_work(document: dict[str, Any]) -> None:
    def declared(name: str) -> set[str]:
        call = calls_by_name(document)[name]
        sent = {one for answer in call["responses"].values() for one in answer.get("headers", ())}
        taken = headers_of(call) & {"Idempotency-Key", "If-Match", "If-None-Match"}
        return taken | sent | call["responses"].keys() & {"412"}

    keys, conditions = {"Idempotency-Key", "Idempotent-Replayed"}, {"If-Match", "412"}
    assert declared("vm.create") == keys | {"If-None-Match", "412"}
    assert declared("vm.delete") == keys | conditions
    assert declared("vm.edit") == keys | conditions | {"ETag"}
    assert declared("vm.read") == conditions | {"ETag"}
    for name in ("vm.list", "vm.create.plan", "login.password", "image.upload"):
        assert not declared(name), name


def test_no_member_has_a_default_that_generators_would_demand(document: dict[str, Any]) -> None:
    schemas = document["components"]["schemas"]
    assert not [
        (name, member)
        for name, schema in schemas.items()
        for member, of in schema.get("properties", {}).items()
        if "default" in of
    ]
    assert schemas["CreateVm"]["required"] == ["name"]
    assert schemas["CreateVm"]["properties"]["start"]["x-default"] is True


def test_no_body_replaces_the_schema_of_an_answer() -> None:
    bodies = {row.request for row in OPERATIONS if row.has_body}
    assert not [name for name in bodies if hasattr(response_models, name)]


def test_a_member_of_an_answer_that_is_said_to_be_null_may_be(document: dict[str, Any]) -> None:
    for name, schema in document["components"]["schemas"].items():
        for member, of in schema.get("properties", {}).items():
            if of.get("description", "").startswith("Null"):
                assert not list(faults(document, of, None, f"{name}.{member}"))


@pytest.mark.parametrize(("prefix", "url"), [("", "/"), ("/vms", "/vms"), ("/a/b/", "/a/b")])
def test_the_server_is_the_path_of_the_proxy(prefix: str, url: str) -> None:
    assert served_document(OPERATIONS[:1], prefix)["servers"] == [{"url": url}]


def accepts(
    row: Operation | StreamOperation, fields: dict[str, Any], places: dict[str, str]
) -> bool:
    """Whether the node's validation accepts *fields*, each in its place."""

    def texts(place: str) -> dict[str, str]:
        given = {name: value for name, value in fields.items() if places[name] == place}
        return {
            name: one if isinstance(one, str) else json.dumps(one) for name, one in given.items()
        }

    path, query = split_vm_node(texts("path"), "")[0], texts("query").items()
    body = {name: value for name, value in fields.items() if places[name] == "body"}
    with suppress(InvalidRequestError):
        if isinstance(row, Operation):
            parse_request(row, path, query, json.dumps(body).encode())
        else:
            parse_query(row.request_record(), path, query)
        return True
    return False


def candidates(schema: dict[str, Any], place: str) -> Iterator[Any]:
    """:data:`VALUES`, and those at the edges of *schema*."""
    choices = schema.get("anyOf", [schema])
    found = list(VALUES)
    for one in choices:
        found += [text for word in one.get("enum", ()) for text in (word, word.upper())]
        for key, limit in one.items():
            if key.endswith(("inimum", "aximum")):
                found += [limit - 1, limit, limit + 1]
            elif key.endswith("Length"):
                found += ["a" * (limit + step) for step in (-1, 0, 1)]
    # In a URL all is text, whose type the schema says: there, "1" is the number 1.
    is_text = any(one.get("type") == "string" for one in choices)
    for value in found:
        if place == "body":
            yield value
        elif is_text:
            yield from [value] * isinstance(value, str)
        elif any(one.get("type") == "boolean" for one in choices):
            yield from [value] * isinstance(value, bool)
        elif type(value) in (int, float):
            yield int(value) if value == int(value) else value


@pytest.mark.slow
def test_every_value_that_the_node_accepts_is_admitted(document: dict[str, Any]) -> None:
    refused, accepted = [], 0
    for row in ROWS:
        call = call_of(document, row)
        parameters = [one for one in call["parameters"] if one["in"] != "header"]
        places = {one["name"]: one["in"] for one in parameters}
        schemas = {one["name"]: one["schema"] for one in parameters}
        required = [one["name"] for one in parameters if one["required"]]
        if body := call.get("requestBody", {"content": {}})["content"].get("application/json"):
            members = resolved(document, body["schema"])
            places |= dict.fromkeys(members["properties"], "body")
            schemas |= members["properties"]
            required += members.get("required", [])
        assert schemas.keys() == row.request_record().model_fields.keys(), row.name
        least = {
            name: next(
                value
                for value in (
                    "lifetimes",
                    *candidates(schemas[name], places[name]),
                    "02:00",
                    "/mnt",
                )
                if not any(faults(document, schemas[name], value))
            )
            for name in required
        }
        if issubclass(row.request_record(), SiteSelection):  # It needs one of three fields.
            least["all"] = True
        if issubclass(row.request_record(), OfSavedDisks):  # It needs one of three origins.
            least["site_copy"] = "web"
        assert accepts(row, least, places), (row.name, least)
        for name in required:
            rest = {key: value for key, value in least.items() if key != name}
            assert not accepts(row, rest, places), (row.name, name)
        for name, schema in schemas.items():
            for value in candidates(schema, places[name]):
                if not any(faults(document, schema, value)):
                    accepted += 1
                # The handler checks a token's name, against the document's own pattern.
                elif (row.name.removeprefix("account."), name) != (
                    "token.create",
                    "name",
                ) and accepts(row, least | {name: value}, places):
                    refused.append((row.name, name, value))
    assert accepted
    assert not refused


async def test_probes_sessions_files_and_errors_are_as_the_served_document_says(node: Node) -> None:
    """The operations of the table are in test_every_operation.py."""
    await create_vm(node)
    document = await node.get("/openapi.json")
    async with node.client() as client:
        responses = [await client.get(base_url(node) + path) for path in PROBES]
        responses += [await client.request(one, "/session") for one in ("GET", "POST", "DELETE")]
        export = await client.get("/vms/web/export")
        files = {
            "vm.export": export,
            "vm.import": await client.put("/vms/import?name=db", content=export.content),
            "image.upload": await client.put("/images/upload?name=a&kind=disk", content=bytes(512)),
        }
        await done(node, await client.post("/vms/web/snapshots", json={"name": "monday"}))
        with stand_in_readers():
            query = "vm=web&snapshot=monday&volume=root&path=/etc/motd"
            files["saved.download"] = await client.get(f"/saved-files/download?{query}")
        assert files.keys() == {row.name for row in FILES}
        for response in (*responses, *files.values()):
            assert response.is_success, (response.url, response.text)
            check_response(document, response)
        for response in (
            await client.post("/vms", json={"cpus": "many"}),
            await client.get("/vms/nosuch"),
        ):
            assert response.is_client_error
            check_response(document, response)
