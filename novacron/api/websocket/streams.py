"""The table and handlers of the WebSocket streams for VMs, images and events.

Data is binary. Text is JSON: ``{"end": true}`` ends a side's data; ``task`` and ``error`` respond.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

import trio

from novacron.api.audit_facts import note_response
from novacron.api.errors import GuestUnreachableError, StreamInvalidError, UnauthenticatedError
from novacron.api.names import CallNames
from novacron.api.operations.conditional import conditional
from novacron.api.operations.forwarding import forwarder_for
from novacron.api.operations.operation import (
    Access,
    Group,
    Services,
    access_of,
    match_path,
    members,
    request_record,
    split_vm_node,
    wait_for_orchestration,
)
from novacron.api.operations.task_events import TaskEvents
from novacron.api.operations.vms import IMPORT_FIELDS
from novacron.api.projects.guard import CallGuard
from novacron.api.rest.problems import http_status_of, problem_of
from novacron.api.rest.validation import parse_query
from novacron.api.typed_tasks import with_typed_tasks
from novacron.api.websocket.consoles import SerialConsolesByVm
from novacron.api.websocket.download import HttpDownload
from novacron.api.websocket.feed import EventFeed
from novacron.api.websocket.remote import relay
from novacron.api.websocket.saved_files import SavedFileDownload
from novacron.api.websocket.upload import HttpUpload
from novacron.errors import NovaCronError
from novacron.http.asgi import Receive, Scope, Send, problem_document, wants_websocket
from novacron.http.websocket import (
    MAX_PAYLOAD_BYTES,
    StoppingError,
    WebSocket,
    handshake_problem,
    serve_websocket,
    unwrap_group,
)
from novacron.orchestration.frame.requests import ReadLog
from novacron.orchestration.imports.sources.component import Sources
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.record import Record
from novacron.security.access import resources
from novacron.tasks.visibility import event_filter
from novacron.vm.storage.images.file_streams import Upload

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Operation, Response
    from novacron.orchestration.frame.requests import FollowEvents, OfVm, OpenConsole, OpenPort
    from novacron.orchestration.imports import requests as import_requests
    from novacron.orchestration.storage.images.requests import SendImage

STOPPED = "the node is shutting down; reconnect once it is back"
TOKEN_RECHECK_SECONDS = 5.0

Handler = Callable[["Caller", Any, Any], Awaitable[None]]
"""Takes caller, request and a stream; an error before ``accept`` is a normal error response."""


class StreamOperation(Record):
    """One streaming operation. If its action is a change, its start and end are audited."""

    name: str
    action: str
    path: str
    handler: Handler
    request: str
    uploads: bool = False  # Whether the data can also be a PUT body, which is four times as fast.
    resumable: bool = False  # Whether clients can resume, so a slow reader may be disconnected.
    downloads: bool = False  # Whether a plain GET returns the data as its body.
    names_file: bool = False  # Whether its first message has the file's `name` and `size_bytes`.

    @property
    def access(self) -> Access:
        return access_of(self.handler)

    def request_record(self) -> type[BaseModel]:
        """Return the Pydantic class of this stream's request."""
        return request_record(self.request)


class Streams(Group):
    """The node's stream handlers, as an ASGI application behind the gate."""

    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._consoles = SerialConsolesByVm()

    @cached_property
    def _event_feed(self) -> EventFeed:
        """The broadcaster of this node's events to WebSocket clients."""
        return EventFeed(self._services.configuration.loaded.settings.api.max_connections)

    @members("name:event kind after", shows="events")
    async def events(self, caller: Caller, request: FollowEvents, stream: WebSocket) -> None:
        """Stream events, one text message each; `{"lost": true}` means that some were discarded.
        With `kind=task` and a task id as `name`, follow that task on whichever node it runs."""
        if task := await TaskEvents.find(self._orchestration, caller, request):
            await self._event_feed.serve_task(task, request.after, stream)
        else:
            await self._event_feed.serve(
                self._host.events, request, stream, event_filter(caller.scope)
            )

    @members("vm:vm replay")
    async def console(self, caller: Caller, request: OpenConsole, stream: WebSocket) -> None:
        """Attach to the serial console, shared by all clients. Recent output is replayed first."""
        vms = await self._use(Vms)
        vm = (await vms.vms.view(request.vm))["id"]
        guest = await self._consoles.attach(vm, partial(vms.access.console, vm))
        async with guest:
            shown = (
                await vms.access.log(_console_log_replay_request(request))
                if request.replay
                else {"text": ""}
            )
            await stream.accept()
            if shown["text"]:
                await stream.send(shown["text"].encode())
            await _relay(stream, guest)

    @members("vm:vm")
    async def screen(self, caller: Caller, request: OfVm, stream: WebSocket) -> None:
        """Connect to the VM's display using the VNC protocol."""
        guest = await (await self._use(Vms)).access.screen(request.vm)
        async with guest:
            await stream.accept()
            await _relay(stream, guest)

    @members("vm:vm port")
    async def port(self, caller: Caller, request: OpenPort, stream: WebSocket) -> None:
        """Open a TCP connection to a port of the guest."""
        access = (await self._use(Vms)).access
        guest = await access.port(request.vm, request.port)
        async with guest, access.relaying(request.vm):
            await stream.accept()
            if not await _relay(stream, guest):
                raise GuestUnreachableError(
                    f"the connection to port {request.port} was interrupted",
                    why="the guest reset the connection, or closed it before reading all input",
                    remedy="check the program that listens on that port",
                )

    @members("name:new project:project pool:pool checksum kind file sha256 size data_bytes")
    async def upload_image(
        self, caller: Caller, request: SendImage, stream: WebSocket | HttpUpload
    ) -> None:
        """Upload an image file in messages of up to 1 MiB, followed by `{"end": true}`. The
        response is the task that imports it."""
        images = (await self._use(VmImages)).images
        await stream.accept()
        task = await images.receive(
            request.name or "",
            request.kind,
            request.checksum or request.sha256 or "",
            request.size,
            request.pool,
            str(caller),
            _uploaded_file(stream, request.data_bytes),
            request.file,
            request.project or DEFAULT_PROJECT,
        )
        self.note_response(caller, "image.import", response := self._task_response(task))
        await stream.send_json(with_typed_tasks(response))

    @members(f"{IMPORT_FIELDS} size data_bytes foreign")
    async def import_vm(
        self, caller: Caller, request: import_requests.SendVm, stream: WebSocket | HttpUpload
    ) -> None:
        """Import a VM from an export or an OVA, uploaded in the same way as an image."""
        imports = (await self._use(VmImages)).imports
        await stream.accept()
        file = _uploaded_file(stream, request.data_bytes)
        if request.foreign:
            task = await (await self._use(Sources)).foreign_imports.receive(
                request, str(caller), file
            )
        else:
            pool = request.pool if "pool" in request.model_fields_set else None
            task = await imports.receive(
                request.name or "",
                request.size,
                str(caller),
                file,
                pool,
                request.project or DEFAULT_PROJECT,
            )
        self.note_response(caller, "vm.create", response := self._task_response(task))
        await stream.send_json(with_typed_tasks(response))

    @members("vm:vm")
    async def export_vm(self, caller: Caller, request: OfVm, stream: WebSocket) -> None:
        """Export a VM as an archive, followed by `{"end": true, "sha256": …}`. A plain GET returns
        the archive as its body."""
        exports = (await self._use(Storage)).exports
        found = hashlib.sha256()
        async with contextlib.aclosing(exports.send(request.vm, str(caller))) as chunks:
            # Read a chunk before accepting, so a failed export gets a normal error response.
            chunk = await anext(chunks, b"")
            await stream.accept()
            while chunk:
                found.update(chunk)
                for start in range(0, len(chunk), MAX_PAYLOAD_BYTES):
                    await stream.send(bytes(chunk[start : start + MAX_PAYLOAD_BYTES]))
                chunk = await anext(chunks, b"")
        await stream.send_json({"end": True, "sha256": found.hexdigest()})

    def list_stream_operations(self) -> tuple[StreamOperation, ...]:
        """Return the table of streaming API operations: events, consoles, ports, exports, uploads."""
        row = StreamOperation
        one = "/vms/{vm}"
        return (
            row("event.follow", "vm.read", "/events", self.events, "FollowEvents", resumable=True),
            row("vm.console", "vm.console", one + "/console", self.console, "OpenConsole"),
            row("vm.screen", "vm.console", one + "/screen", self.screen, "OfVm"),
            row("vm.port", "vm.connect", one + "/port/{port}", self.port, "OpenPort"),
            row("vm.export", "vm.export", one + "/export", self.export_vm, "OfVm", downloads=True),
            row(
                "saved.download",
                "vm.files",
                "/saved-files/download",
                SavedFileDownload(self._services).download,
                "DownloadSavedFiles",
                downloads=True,
                names_file=True,
            ),
            row("vm.import", "vm.create", "/vms/import", self.import_vm, "SendVm", True),
            row(
                "image.upload",
                "image.import",
                "/images/upload",
                self.upload_image,
                "SendImage",
                True,
            ),
        )

    def find(self, prefix: str, path: str) -> tuple[StreamOperation, dict[str, str]] | None:
        """Return the stream operation at *path* and its path parameters, or None."""
        for row in self.list_stream_operations():
            found = match_path(prefix + row.path, path)
            if found is not None:
                return row, found
        return None

    async def serve(
        self,
        row: StreamOperation,
        in_path: dict[str, str],
        scope: Scope,
        receive: Receive,
        send: Send,
    ) -> None:
        """Serve an authorised stream request. Errors before and after it opens propagate."""
        uploaded = scope["method"] == "PUT"
        downloaded = row.downloads and not wants_websocket(scope["headers"])
        if not uploaded and not downloaded and (fault := handshake_problem(scope)):
            raise StreamInvalidError("cannot open the WebSocket stream", why=fault)
        query = parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True)
        in_path, node = split_vm_node(in_path, scope["state"].get("node", ""))
        # The gate has read `project`, which is also a field of the uploads.
        is_field = "project" in row.request_record().model_fields
        query = [
            (name, text.strip().lower() if name == "project" else text)
            for name, text in query
            if name != "project" or (is_field and text)
        ]
        request = parse_query(row.request_record(), in_path, query)
        work = await self.select_handler(row, scope["state"]["caller"], request, node)
        guard = partial(watch_token, scope["state"]["authenticate"])
        if uploaded:
            if not await HttpUpload(scope, receive, send).run(work, guard):
                raise StoppingError(STOPPED)
            return
        if downloaded:
            download = HttpDownload(scope, receive, send, names_file=row.names_file)
            if not await download.run(work, guard):
                raise StoppingError(STOPPED)
            return

        async def run_handler_while_token_valid(stream: WebSocket) -> None:
            """Run the WebSocket's handler, ending it if the caller's API token becomes invalid."""
            stream.wait_for_slow = not row.resumable
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(watch_token, scope["state"]["authenticate"])
                    await work(stream)
                    nursery.cancel_scope.cancel()
            except Exception as exc:
                if isinstance(cause := unwrap_group(exc), NovaCronError):
                    await _send_error(stream, cause)
                raise

        async def clear_deadline_and_send(message: Any) -> None:
            """Lift the HTTP request timeout, then send an ASGI message on the WebSocket."""
            scope["state"]["deadline"].deadline = math.inf  # An open stream has no deadline.
            await send(message)

        await serve_websocket(
            scope, clear_deadline_and_send, run_handler_while_token_valid, STOPPED
        )

    async def select_handler(
        self, row: StreamOperation, caller: Caller, request: BaseModel, node: str
    ) -> Callable[[Any], Awaitable[None]]:
        """Return a handler that runs the stream locally or relays it to its target node."""
        await wait_for_orchestration(self._services)
        if guard := self.guard(row, caller, request):
            request = await guard.admit(request)
            if caller.person is not None and (row.uploads or "{vm}" in row.path):
                _confine_to_project_of(request, caller)
        names = self.names(row, caller)
        request, node = await names.locate(request, node)
        forwarder = await forwarder_for(self._orchestration, request, node)
        owner = await forwarder.find_owner(request, caller.principal, node) if forwarder else None
        caller.here = bool(node)
        if owner is None:
            request = await names.resolve(request)

        async def run_or_relay_stream(stream: WebSocket | HttpUpload) -> None:
            """Serve a client's stream on this node, or relay it to the node that it targets."""
            if forwarder is None or owner is None:
                await self.run(row, caller, request, stream)
                return
            async with await forwarder.open(
                owner, row.name, request, caller.principal, caller.facts
            ) as remote:
                await relay(
                    stream, remote, owner.name, partial(self.note_response, caller, row.action)
                )

        return run_or_relay_stream

    @property
    def node_id(self) -> str:
        return self._orchestration.context.own.id

    def names(self, row: Operation | StreamOperation, caller: Caller) -> CallNames:
        """Return what resolves the names in a call."""
        return CallNames(self._services, caller, row)

    def handler(self, operation: Operation) -> Callable[[Caller, Any], Awaitable[Response]]:
        """Return the local handler of *operation*, with its ``If-Match`` and ``ETag``."""
        return conditional(self._services, operation, operation.handler)

    def note_response(self, caller: Caller, action: str, response: Response) -> None:
        """Have the audit log name the task that *response* announces, if any."""
        note_response(self._services, caller, action, response)

    def guard(
        self, row: Operation | StreamOperation, caller: Caller, request: BaseModel
    ) -> CallGuard | None:
        """Return what confines a call to its caller's projects, unless those play no part."""
        if not row.access.needs_guard(caller.principal, request):
            return None
        return CallGuard(self._services, caller, row.action, row.access)

    async def run(self, row: StreamOperation, caller: Caller, request: Any, stream: Any) -> None:
        """Run the stream operation *row* on this node."""
        guard = self.guard(row, caller, request)
        request = self.names(row, caller).for_handler(request)
        try:
            with guard.while_vm_stays(request) if guard else contextlib.nullcontext():
                await row.handler(caller, request, stream)
        except OSError as exc:
            raise GuestUnreachableError(
                "cannot connect to the VM",
                why=exc.strerror or str(exc),
                remedy="check the VM's state with `novacron vm show`",
            ) from exc


def _confine_to_project_of(request: BaseModel, caller: Caller) -> None:
    """Let a member's stream rely on one project, so that it outlasts the loss of their others."""
    name = getattr(request, "vm", None) or getattr(request, "name", None)
    project = project_of(name) if name else getattr(request, "project", None)
    if project and caller.scope.is_member and caller.scope.may_use(project):
        caller.principal = caller.principal._replace(
            resources=(resources.project(project),), project=caller.principal.project and project
        )
        # The stream then ends if its VM moves to one of the others.
        caller.scope = caller.scope._replace(usable=frozenset([project]))


async def watch_token(authenticate: Callable[[], Awaitable[object]]) -> None:
    """Recheck the caller's token periodically; raise UnauthenticatedError once it is invalid."""
    while True:
        await trio.sleep(TOKEN_RECHECK_SECONDS)
        try:
            await authenticate()
        except UnauthenticatedError:
            raise
        except NovaCronError:
            continue  # An unavailable token database must not end a console session.


async def _send_error(stream: WebSocket, error: NovaCronError) -> None:
    """Send the problem document as a message: a close frame has room for only 123 bytes."""
    if not stream.accepted or http_status_of(error) == 500:
        return
    problem = problem_of(error)
    document = problem_document(problem.status, problem.title, problem.detail, **problem.members)
    with trio.move_on_after(1):
        await stream.send_json({"error": document})


def _uploaded_file(stream: WebSocket | HttpUpload, data_bytes: int | None) -> Upload:
    return Upload(_receive_upload(stream), data_bytes)


async def _receive_upload(stream: WebSocket | HttpUpload) -> AsyncIterator[bytes]:
    """Yield uploaded chunks up to the end marker; raise StreamInvalidError if it is missing."""
    while True:
        message = await stream.receive()
        if isinstance(message, bytes):
            yield message
        elif message is not None and _is_end_marker(message):
            return
        else:
            raise StreamInvalidError(
                "incomplete upload",
                why="the stream was closed before the end marker"
                if message is None
                else 'received a text message other than {"end": true}',
                remedy="repeat the upload",
            )


def _is_end_marker(message: str) -> bool:
    """Return whether a WebSocket text message is ``{"end": true}``, which ends a side's data."""
    try:
        content = json.loads(message)
    except (ValueError, RecursionError):
        return False
    return isinstance(content, dict) and content.get("end") is True


async def _relay(stream: WebSocket, guest: trio.abc.Stream) -> bool:
    """Copy bytes between client and guest until either closes; return False if data was lost."""
    undelivered = reset = False

    async def copy_to_guest() -> None:
        """Forward the client's WebSocket data to the guest's console, screen or port."""
        nonlocal undelivered
        while (message := await stream.receive()) is not None:
            if isinstance(message, bytes):
                undelivered = True
                try:
                    await guest.send_all(message)
                except trio.BrokenResourceError:
                    return  # The guest's earlier output still reaches the client.
                undelivered = False
            elif _is_end_marker(message) and isinstance(guest, trio.abc.HalfCloseableStream):
                with suppress(trio.BrokenResourceError):
                    await guest.send_eof()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy_to_guest)
        try:
            while data := await guest.receive_some(65536):
                await stream.send(bytes(data))
        except trio.BrokenResourceError:
            reset = True
        nursery.cancel_scope.cancel()
    return not (undelivered or reset)


def _console_log_replay_request(request: OpenConsole) -> ReadLog:
    """Return the request for the recent console output that a newly attached client is shown."""
    # Validation would turn an id that is confined to its project into a plain one.
    return ReadLog.model_construct(vm=request.vm, bytes=request.replay)
