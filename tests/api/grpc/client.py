"""A client that grpcio-tools made of the .proto file, for tests on Trio."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import cache, partial
from importlib import import_module
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.security import Role
from tests.api.calling import serving
from tests.api.nodes import Node

# Else grpcio takes part in every fork of the tests that follow, and writes to their output.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
grpc = import_module("grpc")

PROTO = Path(str(files("novacron.api.grpc") / "novacron.proto"))
DIRECT = [("grpc.enable_http_proxy", 0)]


@cache
def generated() -> tuple[Any, Any]:
    from grpc_tools import protoc

    with tempfile.TemporaryDirectory() as made:
        paths = [f"-I{PROTO.parent}", f"-I{files('grpc_tools') / '_proto'}"]
        outputs = [f"--python_out={made}", f"--grpc_python_out={made}"]
        assert protoc.main(["protoc", *paths, *outputs, PROTO.name]) == 0
        sys.path.append(made)
        try:
            return import_module("novacron_pb2"), import_module("novacron_pb2_grpc")
        finally:
            sys.path.remove(made)


async def waited(function: Any, *arguments: Any, **options: Any) -> Any:
    work = partial(function, *arguments, **options)
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True)


async def failure(call: Any) -> tuple[str, str, dict[str, str]]:
    """Status, text and trailers of a call that must fail."""
    with pytest.raises(grpc.RpcError) as caught:
        await call
    error = caught.value
    return error.code().name, error.details(), dict(error.trailing_metadata())


class Client:
    def __init__(self, channel: Any, token: str = "") -> None:
        self.channel = channel
        self.messages, service = generated()
        self.stub = service.NovaCronStub(channel)
        self.options: dict[str, Any] = {
            "metadata": [("authorization", f"Bearer {token}")] if token else []
        }

    async def call(self, method: str, parts: Any = None, /, **fields: Any) -> Any:
        """With one message of *fields*, or one for each of *parts*."""
        made = getattr(self.messages, f"{method}Request")
        request = made(**fields) if parts is None else (made(**part) for part in parts)
        return await waited(getattr(self.stub, method), request, **self.options)


@asynccontextmanager
async def connected(
    node: Node, role: Role = Role.OPERATOR, api: Any = None, **settings: Any
) -> AsyncIterator[Client]:
    """A client of the node's own listener, or of *api* or a new one with *settings*."""
    async with serving(api or node.api(**settings)) if api or settings else nullcontext():
        # Without probes of the bandwidth, its windows stay small.
        options = [*DIRECT, ("grpc.http2.bdp_probe", 0)]
        with grpc.insecure_channel(node.view.addresses["rest"], options) as channel:
            yield Client(channel, await node.token(role))
