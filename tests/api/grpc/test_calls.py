"""Real clients of gRPC, through the gate."""

from __future__ import annotations

import hashlib
import json
import os
import queue
from contextlib import suppress
from functools import partial
from typing import Any

import httpx
import pytest
import trio
from hyperframe.frame import DataFrame, HeadersFrame

from novacron.api import component
from novacron.api.grpc.exchange import Code, GrpcExchange
from novacron.api.grpc.methods import SERVICE
from novacron.api.websocket import streams
from novacron.http import HttpLimits
from novacron.orchestration.frame.requests import CreateVm, EditVm
from novacron.security import Role
from tests import npm
from tests.api.calling import Performed, base_url, records, serving, until
from tests.api.grpc.client import DIRECT, PROTO, Client, connected, failure, grpc, waited
from tests.api.nodes import Node, Pair
from tests.api.vm_layer import (
    MIB,
    SMALL_VM,
    Guest,
    HeldTask,
    Vm,
    create_vm,
    create_vm_with_data,
    ended,
    parts,
)
from tests.http.test_http2 import Peer, opened, request
from tests.waiting import DEADLINE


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


async def test_fields_that_are_not_set_differ_from_empty_ones(
    node: Node, performed: list[Performed]
) -> None:
    async with connected(node, Role.ADMIN) as client:
        given = SMALL_VM | {"name": "db", "publish": [{"host_port": 8080, "guest_port": 80}]}
        await client.call("VmCreate", **given)
        with suppress(grpc.RpcError):  # No node is in that rack.
            await client.call(
                "VmEdit", vm="db", near={}, where={"values": {"rack": "a"}}, cpu_model="host"
            )
        create, edit = performed
        assert create.request == CreateVm.model_validate(given)
        assert edit.request == EditVm(vm="db", near=[], where={"rack": "a"}, cpu_model="host")
        for_nothing = client.call("TokenCreate", name="a", role="viewer", resources={})
        assert (await failure(for_nothing))[0] == "INVALID_ARGUMENT"


async def test_the_gate_judges_and_records_calls(node: Node, web: Vm) -> None:
    async with connected(node, max_request_bytes=1024) as client:
        viewer = Client(client.channel, await node.token(Role.VIEWER))
        assert (await failure(Client(client.channel).call("Status")))[0] == "UNAUTHENTICATED"
        status, text, trailers = await failure(viewer.call("VmStop", vm="web"))
        assert (status, trailers["novacron-code"]) == ("PERMISSION_DENIED", "api.forbidden")
        assert "operator" in text
        await client.call("VmStop", vm="web")
        assert (await failure(client.call("VmStop", vm="")))[0] == "INVALID_ARGUMENT"
        await until(node, "vm.stop", "denied", "started", "success", "started", "failure")
        denied, begun, *_ = [one for one in records(node) if one["action"] == "vm.stop"]
        assert denied["details"]["request"] == trailers["x-request-id"]
        assert (begun["target"], begun["details"]["method"]) == ("/api/v1/vms/web/stop", "gRPC")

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


async def test_a_token_has_one_allowance_for_rest_and_grpc(node: Node) -> None:
    async with connected(node, rate_limit=0.001, rate_burst=2) as client:
        async with httpx.AsyncClient(headers=client.options["metadata"], timeout=DEADLINE) as rest:
            assert (await rest.get(f"{base_url(node)}/api/v1/version")).is_success
        await client.call("Version")
        status, _, trailers = await failure(client.call("Version"))
        assert (status, trailers["novacron-key"]) == ("RESOURCE_EXHAUSTED", "api.rate_limit")


async def test_a_client_that_leaves_ends_a_read_but_not_a_change(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    entered, go_on, finished = trio.Semaphore(0), trio.Event(), []

    async def slow(*arguments: Any) -> dict[str, Any]:
        entered.release()
        try:
            await go_on.wait()
        finally:
            finished.append(go_on.is_set())
        return {}

    monkeypatch.setattr(node.environment, "refresh", slow)
    monkeypatch.setattr(node.view, "health", slow)
    async with connected(node) as client:
        for method in ("EnvironmentRefresh", "Health"):
            request = getattr(client.messages, f"{method}Request")()
            call = getattr(client.stub, method).future(request, **client.options)
            await entered.acquire()
            call.cancel()
        while not finished:
            await trio.sleep(0.01)
        go_on.set()
        await until(node, "environment.refresh", "started", "success")
    assert finished == [False, True]


async def test_calls_and_streams_reach_the_node_that_has_the_vm(pair: Pair, guest: Guest) -> None:
    data = os.urandom(3 * MIB)
    held = await HeldTask.start(pair.b, [(await create_vm(pair.b))["id"]])
    async with connected(pair.a) as client:
        started = await client.call("VmStop", vm="web")
        watch = await client.call("TaskWatch", task=started.task.id)
        assert (await waited(next, watch)).state == "waiting"
        await held.finish()
        assert [task.state for task in await waited(list, watch)][-1] == "done"
        assert (await failure(client.call("VmRead", vm="web@a")))[0] == "NOT_FOUND"

        typed: queue.Queue[Any] = queue.Queue()
        typed.put({"vm": "web@b"})
        console = await client.call("VmConsole", iter(typed.get, None))
        assert (await waited(next, console)).data == b"login: "
        typed.put({"data": b"root\r"})
        assert await guest.end.receive_some() == b"root\r"
        console.cancel()
        typed.put(None)
        await until(pair.a, "vm.console", "started", "success")

        *chunks, last = await waited(list, await client.call("VmExport", vm="web"))
        assert hashlib.sha256(b"".join(one.data for one in chunks)).hexdigest() == last.sha256
        client.options["metadata"].append(("novacron-node", "b"))
        assert "cannot be forwarded" in (await failure(client.call("Whoami")))[1]
        messages = [{"data": data[start : start + MIB]} for start in range(0, len(data), MIB)]
        uploaded = await client.call(
            "ImageUpload", [{"name": "a", "kind": "disk"}, *messages, {"end": True}]
        )
        await ended(pair.b, await pair.b.get(f"/tasks/{uploaded.task.id}"))
        assert (await pair.b.get("/images/a"))["sha256"] == hashlib.sha256(data).hexdigest()
        broken = client.call("ImageUpload", [{"name": "b", "data": b"half"}])
        assert "`end`" in (await failure(broken))[1]
    assert (await pair.a.get("/tasks"))["tasks"] == []


async def test_a_slow_reader_is_cut_off_and_resumes_until_its_token_is_revoked(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.05)
    monkeypatch.setattr(component, "HttpLimits", partial(HttpLimits, write_timeout=2))
    failed, fail = trio.Event(), GrpcExchange.set_status_from_error
    monkeypatch.setattr(
        GrpcExchange, "set_status_from_error", lambda *given: (fail(*given), failed.set())
    )
    async with connected(node, api=node.api()) as client:
        watch = await client.call("EventWatch", kind="vm")
        heard = [await waited(next, watch)]
        for number in range(100):
            parts(node).events.publish("vm", "id", str(number), text="x" * 5000)
            parts(node).events.publish("task", "id", "other")
            await trio.sleep(0.001)
        await failed.wait()
        status, text, _ = await failure(waited(lambda: [heard.append(one) for one in watch]))
        assert (status, "reads too slowly" in text) == ("UNAVAILABLE", True), text
        watch = await client.call("EventWatch", kind="vm", after=heard[-1].next)
        heard.append(await waited(next, watch))
        assert [int(event.name) for one in heard for event in one.events] == list(range(100))
        node.security.tokens.revoke_blocking((await client.call("Whoami")).name)
        assert (await failure(waited(next, watch)))[0] == "UNAUTHENTICATED"


async def test_health_needs_no_token_and_a_stop_ends_streams_with_a_reason(node: Node) -> None:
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
async def test_reflection_has_all_that_a_call_needs(node: Node, version: str) -> None:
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
    node: Node, guest: Guest
) -> None:
    project = await trio.to_thread.run_sync(npm.installed, npm.GRPC_CLIENT)
    await create_vm_with_data(node, os.urandom(3 * MIB))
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
        await until(node, "image.import", *("started", "success") * 2, "started", "failure")
    heard = json.loads(ran.stdout)
    assert heard.pop("exported") > 3 * MIB
    assert (await node.get(f"/tasks/{heard.pop('task')}"))["subject"] == "disk"
    assert heard == {
        "nobody": "UNAUTHENTICATED",
        "certificate": "node",
        "token": "operator",
        "late": "DEADLINE_EXCEEDED",
        "names": ["web"],
        "console": "login: ",
    }


async def test_the_node_keeps_deadlines_and_refuses_broken_messages_itself(node: Node) -> None:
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
    async with opened(int(base_url(node).rpartition(":")[2]), peer):
        for index, (method, body, timeout, code) in enumerate(calls):
            headers = (bearer, ("content-type", "application/grpc"), ("grpc-timeout", timeout))
            data = request(2 * index + 1, f"/{SERVICE}/{method}", *headers, whole=False)
            data += DataFrame(2 * index + 1, body, flags=["END_STREAM"]).serialize()
            while "grpc-status" not in (said := (await peer.ask(data, HeadersFrame)).headers):
                data = b""
            assert int(said["grpc-status"]) == code, (method, body)
