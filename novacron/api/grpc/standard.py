"""The standard gRPC services: health and reflection."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import trio

from novacron.api.grpc.exchange import Code, GrpcExchange
from novacron.api.grpc.messages import FILES, POOL
from novacron.api.grpc.methods import SERVICE
from novacron.api.rest.call import Disconnected
from novacron.errors import NovaCronError
from novacron.http.asgi import StopSignal

SERVICES = [f"{file.package}.{one.name}" for file in FILES.values() for one in file.service]
MAX_REQUEST_BYTES = 1024

PROBES = {"": "/readyz", SERVICE: "/readyz", "liveness": "/livez", "startup": "/startupz"}
"""The probe behind each service name of the health protocol."""
REQUEST_TIMEOUT_SECONDS = 10.0
POLL_INTERVAL_SECONDS = 1.0
MAX_WATCHERS = 1000  # Concurrent Watch calls are limited because they need no token.


class GrpcHealthService:
    """Implements ``grpc.health.v1.Health``. Like the HTTP probes, it bypasses the gate."""

    def __init__(self, verdict: Callable[[str], tuple[bool, str]]) -> None:
        self._verdict = verdict
        self._watchers = trio.CapacityLimiter(MAX_WATCHERS)

    async def serve_check_list_or_watch(
        self, method: str, exchange: GrpcExchange, stopping: StopSignal
    ) -> None:
        """Serve one call of the gRPC health service: Check, List or Watch."""
        try:
            with exchange.cancel_scope:
                with trio.fail_after(REQUEST_TIMEOUT_SECONDS):
                    service = (await exchange.read_request(MAX_REQUEST_BYTES)).get("service", "")
                if method == "Watch":
                    exchange.code = await self._stream_status_changes(service, exchange, stopping)
                elif service not in PROBES:
                    exchange.code = Code.NOT_FOUND
                else:
                    every = {"statuses": {name: self._serving_status(name) for name in PROBES}}
                    await exchange.send_message(
                        every if method == "List" else self._serving_status(service)
                    )
                    exchange.code = Code.OK
        except (Disconnected, trio.TooSlowError):
            return
        except NovaCronError as exc:
            exchange.set_status_from_error(exc)

    async def _stream_status_changes(
        self, service: str, exchange: GrpcExchange, stopping: StopSignal
    ) -> Code:
        if not self._watchers.available_tokens:
            return Code.RESOURCE_EXHAUSTED
        async with self._watchers:
            last_sent = None
            while True:
                if (status := self._serving_status(service)) != last_sent:
                    await exchange.send_message(last_sent := status)
                if stopping.begun:
                    return Code.UNAVAILABLE
                with stopping.cancel_scope():
                    await trio.sleep(POLL_INTERVAL_SECONDS)

    def _serving_status(self, service: str) -> dict[str, str]:
        """Return the gRPC health status (SERVING or not) of the probe named *service*."""
        if service not in PROBES:
            return {"status": "SERVICE_UNKNOWN"}
        return {"status": "SERVING" if self._verdict(PROBES[service])[0] else "NOT_SERVING"}


def handle_reflection(request: dict[str, Any]) -> dict[str, Any]:
    """Return the response to one ``ServerReflectionInfo`` request."""
    try:
        response = _resolve_reflection_query(request)
    except KeyError:
        response = {"error_response": {"error_code": Code.NOT_FOUND, "error_message": "not found"}}
    return {"valid_host": request.get("host"), "original_request": request, **response}


def _resolve_reflection_query(request: dict[str, Any]) -> dict[str, Any]:
    if "list_services" in request:
        return {"list_services_response": {"service": [{"name": name} for name in SERVICES]}}
    if message := request.get("all_extension_numbers_of_type"):
        name = POOL.FindMessageTypeByName(message).full_name
        return {"all_extension_numbers_response": {"base_type_name": name}}
    if symbol := request.get("file_containing_symbol"):
        with suppress(KeyError):
            symbol = POOL.FindMethodByName(symbol).containing_service.full_name
        file = FILES[POOL.FindFileContainingSymbol(symbol).name]
    else:
        file = FILES[request["file_by_filename"]]
    found = [one.SerializeToString() for one in (file, *(FILES[name] for name in file.dependency))]
    return {"file_descriptor_response": {"file_descriptor_proto": found}}
