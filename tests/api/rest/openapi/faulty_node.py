"""A node with one planted fault for each check, which shows that the checks can fail."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from novacron.api.authentication import Authenticator
from novacron.api.rest import router
from novacron.api.rest.call import ApiCall
from novacron.security import Principal, Role
from tests.api.rest.openapi.node import boot

_perform, _authenticate = router.Router.perform, Authenticator.authenticate
_respond = router.respond_in_parts


async def perform(self: router.Router, operation: Any, *arguments: Any) -> Any:
    if operation.name == "vm.log":
        raise KeyError("planted")
    response = await _perform(self, operation, *arguments)
    return {**response, "id": 7} if operation.name == "vm.read" else response


async def respond(scope: Any, send: Any, status: int, parts: Any, kind: bytes, *more: Any) -> None:
    status = 201 if scope["path"].endswith("/trash") else status
    kind = b"text/plain" if scope["path"].endswith("/pools") else kind
    await _respond(scope, send, status, parts, kind, *more)


async def authenticate(self: Authenticator, call: ApiCall) -> Principal:
    if call.scope["path"].endswith("/version"):
        return Principal("token", "anybody", Role.VIEWER)
    return await _authenticate(self, call)


if __name__ == "__main__":
    with (
        patch.object(router.Router, "perform", perform),
        patch.object(router, "respond_in_parts", respond),
        patch.object(Authenticator, "authenticate", authenticate),
    ):
        boot()
