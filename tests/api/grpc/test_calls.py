"""Real clients of gRPC, through the gate."""

from __future__ import annotations

import hashlib
import json
import queue
import shutil
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from hyperframe.frame import DataFrame, HeadersFrame

from novacron.api import component
from novacron.api.grpc.exchange import Code, GrpcExchange
from novacron.api.grpc.methods import SERVICE, to_camel_case
from novacron.api.websocket import streams
from novacron.http import HttpLimits
from novacron.orchestration.requests import CreateVm, EditVm
from novacron.security import Role
from tests.api.calling import records
from tests.api.grpc.client import DIRECT, PROTO, Client, connected, failure, grpc, waited
from tests.api.operations.test_operations import BODIES
from tests.api.routes import OPERATIONS
from tests.api.stand_ins import TASK_ID
from tests.api.test_component import base_url, serving
from tests.api.test_forwarded import pair  # noqa: F401
from tests.api.websocket.test_streams import MIB, until
from tests.http.test_http2 import Peer, opened, request

NAMES = {
    "vm": "web",
    "replica": "db",
    "entry": "3f2a9c1e",
    "image": "debian-12",
    "task": TASK_ID,
    "disk": "data",
}
NAMES |= {"snapshot": "before", "key": "api.port", "rule": 1}


def assert_same(message: Any, plain: Any) -> None:
    """Times and other fractions move between two calls: of these only that they are there."""
    from google.protobuf.json_format import MessageToDict

    descriptor = getattr(message, "DESCRIPTOR", None)
    if descriptor and descriptor.file.package == "google.protobuf":
        assert_same(MessageToDict(message), plain)
    elif isinstance(plain, dict):
        for name, value in plain.items():
            if not descriptor:
                assert_same(message[name], value)
            elif name not in descriptor.fields_by_name:
                assert_same(message.other_fields[name], value)
            elif value is None:
                assert name not in [field.name for field, _ in message.ListFields()]
            else:
                assert_same(getattr(message, name), value)
    elif isinstance(plain, list):
        for one, other in zip(message, plain, strict=True):
            assert_same(one, other)
    elif isinstance(plain, float):
        assert isinstance(message, float), plain
    else:
        assert message == plain


async def test_operations_answer_what_they_do_by_rest(node: Any) -> None:
    compared = 0
    async with connected(node, Role.ADMIN, rate_burst=1000) as client:
        headers = client.options["metadata"]
        async with httpx.AsyncClient(base_url=base_url(node), headers=headers, timeout=60) as rest:
            for row in OPERATIONS:
                repeatable = row.name != "task.cancel" and row.path != "/audit"
                if not (repeatable and (row.orchestrated or row.method == "GET")):
                    continue
                named = {name: NAMES.get(name, "abcd") for name in row.path_fields}
                body = BODIES.get(row.name)
                said = await rest.request(
                    row.method, "/api/v1" + row.path.format(**named), json=body
                )
                call = client.call(to_camel_case(row.name), **named, **(body or {}))
                if said.is_success:
                    assert_same(await call, said.json())
                    compared += 1
                else:
                    assert (await failure(call))[2]["novacron-code"] == said.json()["code"]
    assert compared > 60


async def test_fields_that_are_not_set_differ_from_empty_ones(node: Any) -> None:
    async with connected(node, Role.ADMIN) as client:
        given = {"name": "db", "start": False, "publish": [{"host_port": 80, "guest_port": 80}]}
        await client.call("VmCreate", **given)
        await client.call(
            "VmEdit", vm="web", near={}, where={"values": {"rack": "a"}}, cpu_model="host"
        )
        create, edit = node.orchestration.calls
        assert create[1] == CreateVm.model_validate(given)
        assert edit[1] == EditVm(vm="web", near=[], where={"rack": "a"}, cpu_model="host")
        for_nothing = client.call("TokenCreate", name="a", role="viewer", resources={})
        assert (await failure(for_nothing))[0] == "INVALID_ARGUMENT"


async def test_the_gate_judges_and_records_calls(node: Any) -> None:
    async with connected(node, max_request_bytes=1024) as client:
        viewer = Client(client.channel, await node.token(Role.VIEWER))
        assert (await failure(Client(client.channel).call("Status")))[0] == "UNAUTHENTICATED"
        status, text, trailers = await failure(viewer.call("VmStart", vm="web"))
        assert (status, trailers["novacron-code"]) == ("PERMISSION_DENIED", "api.forbidden")
        assert "operator" in text
        await client.call("VmStart", vm="web")
        assert (await failure(client.call("VmStart", vm="")))[0] == "INVALID_ARGUMENT"
        await until(node, "vm.start", "denied", "started", "success", "started", "failure")
        denied, begun, *_ = [one for one in records(node) if one["action"] == "vm.start"]
        assert denied["details"]["request"] == trailers["x-request-id"]
        assert (begun["target"], begun["details"]["method"]) == ("/api/v1/vms/web/start", "gRPC")

        for path, data, expected, says in [
            ("VmRead", b"\xff", "INVALID_ARGUMENT", "not a valid novacron.v1.VmReadRequest"),
            ("VmRead", b"\x0a\x02db", "NOT_FOUND", "db"),
            ("%0A%C3%A4%25", b"", "UNIMPLEMENTED", "/\nä%"),
        ]:
            raw = client.channel.unary_unary(f"/{SERVICE}/{path}")
            status, text, _ = await failure(waited(raw, data, **client.options))
            assert (status, says in text) == (expected, True), text
        for compression in grpc.Compression:
            client.options["compression"] = compression
            assert (await client.call("NodeCordon", reason="x" * 200)).reason == "x" * 200
            status, _, trailers = await failure(client.call("NodeCordon", reason="x" * 100_000))
            assert (status, trailers["novacron-key"]) == (
                "RESOURCE_EXHAUSTED",
                "api.max_request_bytes",
            )


async def test_a_token_has_one_allowance_for_rest_and_grpc(node: Any) -> None:
    async with connected(node, rate_limit=0.001, rate_burst=2) as client:
        async with httpx.AsyncClient(headers=client.options["metadata"], timeout=60) as rest:
            assert (await rest.get(f"{base_url(node)}/api/v1/version")).is_success
        await client.call("Version")
        status, _, trailers = await failure(client.call("Version"))
        assert (status, trailers["novacron-key"]) == ("RESOURCE_EXHAUSTED", "api.rate_limit")


async def test_a_client_that_leaves_ends_a_read_but_not_a_change(node: Any) -> None:
    entered, go_on, ended = trio.Semaphore(0), trio.Event(), []

    async def slow(*arguments: Any) -> dict[str, Any]:
        entered.release()
        try:
            await go_on.wait()
        finally:
            ended.append(go_on.is_set())
        return {}

    node.orchestration.pools = node.orchestration.uncordon = slow
    async with connected(node) as client:
        for method in ("NodeUncordon", "PoolList"):
            request = getattr(client.messages, f"{method}Request")()
            call = getattr(client.stub, method).future(request, **client.options)
            await entered.acquire()
            call.cancel()
        while not ended:
            await trio.sleep(0.01)
        go_on.set()
        await until(node, "node.cordon", "started", "success")
    assert ended == [False, True]


async def test_calls_and_streams_reach_the_node_that_has_the_machine(pair: Any) -> None:  # noqa: F811
    async with connected(pair.a) as client:
        started = await client.call("VmStart", vm="web")
        watch = await client.call("TaskWatch", task=started.task.id)
        assert (await waited(next, watch)).state == "running"
        pair.there.tasks.advance("done")
        assert [task.state for task in await waited(list, watch)] == ["done"]
        assert (await failure(client.call("VmRead", vm="web@a")))[0] == "NOT_FOUND"

        typed: queue.Queue[Any] = queue.Queue()
        typed.put({"vm": "web@b"})
        console = await client.call("VmConsole", iter(typed.get, None))
        assert (await waited(next, console)).data == b"login: "
        typed.put({"data": b"root\r"})
        assert await pair.there.vms.guest.receive_some() == b"root\r"
        console.cancel()
        typed.put(None)
        await until(pair.a, "vm.console", "started", "success")

        *chunks, last = await waited(list, await client.call("VmExport", vm="web"))
        assert hashlib.sha256(b"".join(one.data for one in chunks)).hexdigest() == last.sha256
        client.options["metadata"].append(("novacron-node", "b"))
        assert "cannot be forwarded" in (await failure(client.call("Whoami")))[1]
        await client.call(
            "ImageUpload", [{"name": "a"}, *[{"data": b"x" * MIB}] * 3, {"end": True}]
        )
        assert pair.there.calls[-1][-1] in (3 * MIB, b"x" * 3 * MIB)
        broken = client.call("ImageUpload", [{"name": "b", "data": b"half"}])
        assert "`end`" in (await failure(broken))[1]
    assert pair.here.calls == []


async def test_a_slow_reader_is_cut_off_and_resumes_until_its_token_is_revoked(
    node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.05)
    monkeypatch.setattr(component, "HttpLimits", partial(HttpLimits, write_timeout=2))
    failed, fail = trio.Event(), GrpcExchange.set_status_from_error
    monkeypatch.setattr(
        GrpcExchange, "set_status_from_error", lambda *given: (fail(*given), failed.set())
    )
    async with connected(node) as client:
        watch = await client.call("EventWatch", kind="vm")
        heard = [await waited(next, watch)]
        for number in range(100):
            node.orchestration.events.publish("vm", "id", str(number), text="x" * 5000)
            node.orchestration.events.publish("task", "id", "other")
            await trio.sleep(0.001)
        await failed.wait()
        status, text, _ = await failure(waited(lambda: [heard.append(one) for one in watch]))
        assert (status, "reads too slowly" in text) == ("UNAVAILABLE", True), text
        watch = await client.call("EventWatch", kind="vm", after=heard[-1].next)
        heard.append(await waited(next, watch))
        assert [int(event.name) for one in heard for event in one.events] == list(range(100))
        node.security.tokens.revoke_blocking((await client.call("Whoami")).name)
        assert (await failure(waited(next, watch)))[0] == "UNAUTHENTICATED"


async def test_health_needs_no_token_and_a_stop_ends_streams_with_a_reason(node: Any) -> None:
    from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
    from grpc_health.v1.health_pb2_grpc import HealthStub

    api = node.api()
    async with connected(node, api=api) as client:
        health = HealthStub(client.channel)
        answer = await waited(health.Check, HealthCheckRequest(service=SERVICE))
        assert answer.status == HealthCheckResponse.SERVING
        unknown = waited(health.Check, HealthCheckRequest(service="other"))
        assert (await failure(unknown))[0] == "NOT_FOUND"
        watch, events = health.Watch(HealthCheckRequest()), await client.call("EventWatch")
        assert await waited(next, watch) == answer
        await waited(next, events)
        await api.drain()
        assert (await waited(next, watch)).status == HealthCheckResponse.NOT_SERVING
        assert (await failure(waited(next, events)))[:2] == ("UNAVAILABLE", streams.STOPPED)


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
async def test_reflection_has_all_that_a_call_needs(node: Any, version: str) -> None:
    from google.protobuf import descriptor_pool, message_factory
    from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
        ProtoReflectionDescriptorDatabase,
    )

    class WithToken:
        def stream_stream(self, path: str, **options: Any) -> Any:
            method = client.channel.stream_stream(path.replace("v1alpha", version), **options)
            return partial(method, **client.options)

    async with connected(node, Role.VIEWER) as client:
        anonymous = ProtoReflectionDescriptorDatabase(client.channel)
        assert (await failure(waited(anonymous.get_services)))[0] == "UNAUTHENTICATED"
        database = ProtoReflectionDescriptorDatabase(WithToken())
        assert {SERVICE, "grpc.health.v1.Health"} < set(await waited(database.get_services))
        file = await waited(database.FindFileContainingSymbol, f"{SERVICE}.Whoami")
        assert file.name == PROTO.name
        with pytest.raises(KeyError):
            await waited(database.FindFileContainingSymbol, "nothing")
        service = await waited(descriptor_pool.DescriptorPool(database).FindServiceByName, SERVICE)
        answer = message_factory.GetMessageClass(service.methods_by_name["Whoami"].output_type)
        raw = await waited(client.channel.unary_unary(f"/{SERVICE}/Whoami"), b"", **client.options)
        assert answer.FromString(raw).role == "viewer"


@pytest.mark.slow
async def test_clients_of_two_runtimes_show_a_token_or_a_certificate(
    node: Any, tmp_path: Path
) -> None:
    project = tmp_path / "js"
    shutil.copytree(Path(__file__).with_name("js"), project)
    install = ["npm", "ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund"]
    await trio.run_process(install, cwd=project)
    async with serving(node.api(tls="on")):
        address = node.view.addresses["rest"].replace("127.0.0.1", "localhost")
        token = await node.token(Role.OPERATOR)
        found = node.security.certificates.material
        files = [found.authority, found.private_key, found.certificate]
        for shown, secret, role in [(files[:1], token, "operator"), (files, "", "node")]:
            credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in shown))
            with grpc.secure_channel(address, credentials, DIRECT) as channel:
                assert (await Client(channel, secret).call("Whoami")).role == role
        command = ["node", "client.js", PROTO, address, token, *files]
        ran = await trio.run_process(command, cwd=project, capture_stdout=True)
        await until(node, "image.import", "started", "success", "started", "failure")
    assert json.loads(ran.stdout) == {
        "nobody": "UNAUTHENTICATED",
        "certificate": "node",
        "token": "operator",
        "late": "DEADLINE_EXCEEDED",
        "names": ["web"],
        "exported": 3_000_001,
        "task": TASK_ID,
        "console": "login: ",
    }


async def test_the_node_keeps_deadlines_and_refuses_broken_messages_itself(node: Any) -> None:
    empty, peer = bytes(5), Peer()
    calls = [
        ("EventWatch", empty, "20m", Code.DEADLINE_EXCEEDED),
        ("NodeUncordon", empty, "1n", Code.DEADLINE_EXCEEDED),
        ("Version", empty, "1H", Code.OK),
        ("Version", b"\0\xff\xff\xff\xff", "1H", Code.RESOURCE_EXHAUSTED),
        *(
            ("Version", body, "1H", Code.INVALID_ARGUMENT)
            for body in (b"", b"\0\0", empty * 2, b"\1\0\0\0\2ab")
        ),
    ]
    bearer = ("authorization", f"Bearer {await node.token(Role.OPERATOR)}")
    async with serving(node.api()), opened(int(base_url(node).rpartition(":")[2]), peer):
        for index, (method, body, timeout, code) in enumerate(calls):
            headers = (bearer, ("content-type", "application/grpc"), ("grpc-timeout", timeout))
            data = request(2 * index + 1, f"/{SERVICE}/{method}", *headers, whole=False)
            data += DataFrame(2 * index + 1, body, flags=["END_STREAM"]).serialize()
            while "grpc-status" not in (said := (await peer.ask(data, HeadersFrame)).headers):
                data = b""
            assert int(said["grpc-status"]) == code, (method, body)
