"""The command line's REST client: finds a node's address, token and CA, and calls it."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from novacron.cli.client_errors import (
    CannotPlanError,
    GatewayError,
    LoginInvalidError,
    NodeBusyError,
    OutcomeUnknownError,
)
from novacron.cli.client_errors import NodeDeniedError as NodeDeniedError
from novacron.cli.client_errors import NodeNotRunningError as NodeNotRunningError
from novacron.cli.client_errors import NodeRefusedError as NodeRefusedError
from novacron.cli.client_errors import NodeResponseError as NodeResponseError
from novacron.cli.client_errors import NodeUnreachableError as NodeUnreachableError
from novacron.cli.client_errors import ResourceMissingError as ResourceMissingError
from novacron.cli.context_file import LOCAL, Context, Contexts, read_token, selected_context
from novacron.cli.dry_runs import ChangeWithheld
from novacron.cli.endpoint import ApiEndpoint, parse_address, port_or_default
from novacron.cli.endpoint import split_address as split_address
from novacron.cli.losses import Losses, losses_of
from novacron.cli.project_selection import selected_project
from novacron.errors import ApiError
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.address import connectable_host, is_loopback, join_address
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.system import installation, rights

if TYPE_CHECKING:
    import argparse
    import http.client

    from novacron import responses
    from novacron.cli.node_choice import Choice
    from novacron.cli.node_route import NodeRoute


TIMEOUT_SECONDS = hang_timeout(10.0)  # Per response; a full health check takes up to 5 s.

# Just above api.request_timeout: the node may have to ask a peer.
WRITE_TIMEOUT_SECONDS = hang_timeout(35.0)

# Per step; in the last one the node flushes everything to disk.
UPLOAD_TIMEOUT_SECONDS = hang_timeout(300.0)

MAX_RESPONSE_BYTES = 128 * 1024 * 1024  # The list of VMs takes up to 1 KiB for each.

_READ_ONLY_POSTS = (
    "/plan",
    "cluster/backup",
    "cluster/restore/parts",
    "node/doctor",
    "saved-files/folder",
    "saved-files/volumes",
    "source-host-keys",
)
"""Suffixes of the paths at which a POST changes nothing in the cluster."""
_OUTCOME_HINTS = (
    ("/exec", "the command may have run or may still be running: check in the guest"),
    ("/imports", "check with `novacron task list --all`"),
    ("sources", "check with `novacron source list`"),
    ("transfers", "check with `novacron transfers`"),
    ("cluster/restore", "check with `novacron cluster status`"),
    ("tokens", "check with `novacron token list --cluster`"),
    ("users", "check with `novacron user list`"),
    ("groups", "check with `novacron group list`"),
    ("logins", "check with `novacron logins`"),
)


class NodeClient(ApiEndpoint):
    """A client for one node's REST API. Each call uses a new connection."""

    def __init__(self, address: str, token: str | None, ca_file: Path | None, *, tls: bool) -> None:
        super().__init__(address, ca_file, tls=tls)
        self.user = ""  # The person who runs the command, for the node's audit log.
        self.node = ""  # The node that calls are forwarded to; empty for the one at the address.
        self.project = ""  # Empty: the node chooses.
        self._knows_projects = False
        self._token = token
        self.route: NodeRoute | None = None  # Set if other nodes would accept the credentials.
        self.losses = Losses()
        self.is_dry_run = False  # Then it sends no request that could change something.

    def follow(self, context: Context, choice: Choice, route: NodeRoute | None = None) -> None:
        """Let calls go to other nodes of the *context*, on the *route* of earlier calls if given.

        Without TLS no node could be verified, and a path prefix means a gateway that is to be used.
        """
        if not self.tls or self.prefix:
            return
        from novacron.cli.node_route import CLUSTER_SECRETS, NodeRoute

        if self._token is None or self._token.startswith(CLUSTER_SECRETS):
            if route is None or route.context != context:
                route = NodeRoute(context, self.address, choice)
            self.route = route
            self.address = self.route.current

    def refresh_nodes(self) -> None:
        """Update the context's list of nodes, if it has one. Never raises ApiError."""
        if self.route is not None and self._token:
            direct = self.at(self.address)
            direct.route, direct.node, direct.project = None, "", ""
            self.route.refresh(direct)

    def find_working_node(self) -> None:
        """Change :attr:`address` if its node has failed and another works. Raises ApiError."""
        self._connect_on_route(TIMEOUT_SECONDS).close()

    def has_lost_node(self) -> bool:
        """Return whether the node at :attr:`address` has failed, and another can replace it."""
        probe = self.at(self.address)
        has_moved = self.route is not None and self.route.current != self.address
        if has_moved:
            probe.route = None  # Other calls have left this node, but it may be back.
        try:
            probe.find_working_node()
        except ApiError:
            return has_moved  # With no node at all, a connection may yet recover.
        return probe.address != self.address

    def _connect_on_route(self, timeout_seconds: float) -> http.client.HTTPConnection:
        if self.route is None:
            return self.connect(timeout_seconds)
        return self.route.connect(self, timeout_seconds)

    def get(
        self, path: str, action: str | None = None, *, timeout_seconds: float | None = None
    ) -> Any:
        """Send ``GET /api/v1/<path>`` and return the JSON response, or raise ApiError."""
        action = f"serve {path}" if action is None else action
        return self._call_api(
            "GET",
            path,
            None,
            action,
            TIMEOUT_SECONDS if timeout_seconds is None else timeout_seconds,
        )

    def post(
        self,
        path: str,
        content: Any,
        action: str = "",
        *,
        timeout_seconds: float = WRITE_TIMEOUT_SECONDS,
    ) -> Any:
        """Send ``POST /api/v1/<path>`` with the optional body *content*; return the JSON response.

        *action* completes "the node refused to" in errors; without it, they start with the node's
        own message. Raises OutcomeUnknownError if the request may have taken effect, else ApiError.
        """
        body = b"" if content is None else json.dumps(content).encode()
        return self._call_api("POST", path, body, action, timeout_seconds)

    def patch(
        self,
        path: str,
        content: Any,
        action: str = "",
        *,
        timeout_seconds: float = WRITE_TIMEOUT_SECONDS,
    ) -> Any:
        """Send ``PATCH /api/v1/<path>`` and return the JSON response; see :meth:`post`."""
        body = json.dumps(content).encode()
        return self._call_api("PATCH", path, body, action, timeout_seconds)

    def put(self, path: str, blocks: Iterable[bytes], length: int) -> Any:
        """Upload *length* bytes with ``PUT /api/v1/<path>``; otherwise like :meth:`post`."""
        return self._call_api("PUT", path, blocks, "", UPLOAD_TIMEOUT_SECONDS, length)

    def delete(self, path: str, action: str = "") -> Any:
        """Send ``DELETE /api/v1/<path>`` and return the JSON response; see :meth:`post`."""
        return self._call_api("DELETE", path, b"", action, WRITE_TIMEOUT_SECONDS)

    def plan(self, method: str, path: str, content: Any = None) -> responses.Plan:
        """Return the node's plan of a request, which is not made. Raises CannotPlanError, ApiError."""
        body = b"" if content is None else json.dumps(content).encode()
        return self._request_plan(method, path, body)

    def _request_plan(self, method: str, path: str, body: bytes) -> responses.Plan:
        target = re.sub(r"^(nodes/[^/]+/)?", r"\1plans/", path)
        plan: responses.Plan = self._request_dry_run(method, target, body)
        return plan

    def plan_steps(self, steps: Iterable[Any], sequence: str | None) -> responses.SequencePlans:
        """Return the plans of *steps*, after those of the *sequence*. Raises like :meth:`plan`."""
        body = json.dumps({"steps": [*steps], "sequence": sequence}).encode()
        found: responses.SequencePlans = self._request_dry_run("POST", "plans", body)
        return found

    def _request_dry_run(self, method: str, target: str, body: bytes) -> Any:
        try:
            return self._request(
                method, target, body, "", WRITE_TIMEOUT_SECONDS, None, changes=False
            )
        except ResourceMissingError as error:
            if not error.what.startswith("there is nothing at"):
                raise
            raise CannotPlanError(
                "the node cannot plan this change",
                why="its release has no dry run for it",
                remedy="nothing was changed; upgrade the node, or run the command without --dry-run",
            ) from error

    def target(self, path: str) -> str:
        """Return the HTTP request target for the API path *path*."""
        if not self.node or path.startswith("nodes/"):
            return f"{self.prefix}/api/v1/{path}"
        return f"{self.prefix}/api/v1/nodes/{quote(self.node, safe='')}/{path}"

    def headers(self) -> dict[str, str]:
        """Return the authorization, project and user headers sent with every request."""
        headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
        if self.project:
            headers["Novacron-Project"] = self.project
        if self.user:
            headers["NovaCron-User"] = quote(self.user, safe=" ()@", errors="replace")
        return headers

    def check_knows_projects(self) -> None:
        """Raise ApiError if the node would ignore the project, and take its ``web`` for another."""
        if self._knows_projects or self.project in ("", DEFAULT_PROJECT):
            return
        from copy import copy

        probe = copy(self)
        probe.project = ""  # Otherwise an unknown project would be missing too.
        try:
            with suppress(NodeDeniedError):  # The call itself gets the better message.
                probe.get("projects")
        except ResourceMissingError:
            raise NodeRefusedError(
                f"cannot work in project {self.project}",
                why="the node's release has no projects",
                remedy="upgrade the cluster, or use --project default",
            ) from None
        self._knows_projects = True

    def _call_api(
        self,
        method: str,
        path: str,
        content: bytes | Iterable[bytes] | None,
        action: str,
        timeout_seconds: float,
        length: int | None = None,
    ) -> Any:
        # A login whose response was lost is of no use to anyone, so it can simply be repeated.
        harmless = path.endswith(_READ_ONLY_POSTS) or path.startswith("login/")
        changes = method != "GET" and not (method == "POST" and harmless)
        has_effect = changes and not _asks_for_dry_run(content)
        if has_effect and self.is_dry_run:
            if not isinstance(content, bytes):
                raise CannotPlanError(
                    "a dry run uploads no file",
                    remedy="add the file with `novacron image import`, and give the image's name",
                )
            raise ChangeWithheld([self._request_plan(method, path, content)])
        if changes:
            self.check_knows_projects()
        document = self._request(method, path, content, action, timeout_seconds, length, changes)
        if has_effect and isinstance(document, dict):
            self._note_plan(method, path, document)
        return document

    def _note_plan(self, method: str, path: str, response: dict[str, Any]) -> None:
        plan = response.get("plan")
        # Some released responses have another kind of plan.
        if isinstance(plan, dict) and "effects" in plan:
            self.losses.add(method, path, response["plan"], response.get("task", {}).get("id"))

    def _request(
        self,
        method: str,
        path: str,
        content: bytes | Iterable[bytes] | None,
        action: str,
        timeout_seconds: float,
        length: int | None,
        changes: bool,
    ) -> Any:
        connection = self._connect_on_route(timeout_seconds)

        def send(connection: http.client.HTTPConnection) -> tuple[int, bytes]:
            with closing(connection):
                return self._send_http_request(
                    connection, method, path, content, timeout_seconds, length
                )

        try:
            status, body = send(connection)
        except _UploadInterruptedError:
            raise
        except (NodeUnreachableError, NodeResponseError) as error:
            if changes:
                raise _outcome_unknown_error(error, path) from error
            # Only a GET: even a harmless POST may use up a one-time code.
            if method != "GET" or not (other := self._connect_to_successor(timeout_seconds)):
                raise
            status, body = send(other)
        document = _parse_json(body)
        if status < 400 and document is not None:
            if method == "GET" and self.route and self.route.is_outdated(path, document):
                self.refresh_nodes()
            return document
        if status == 401 and self.route:
            self.route.forget_substitute()  # That node may have left the cluster.
        failure = self.error_from_response(action and f"the node refused to {action}", status, body)
        problem = document if isinstance(document, dict) else {}
        code = str(problem.get("code"))
        if code.endswith(".outcome_unknown"):
            raise failure  # The node's own error has the more specific remedy.
        # Earlier releases report this only through the code.
        in_doubt = problem.get("outcome") == "unknown" or code == "api.deadline"
        if changes and (in_doubt or isinstance(failure, GatewayError) or status < 300):
            raise _outcome_unknown_error(failure, path)
        raise failure

    def _connect_to_successor(self, timeout_seconds: float) -> http.client.HTTPConnection | None:
        """After a lost response, connect to another node, unless this one still works."""
        if self.route is None or not self.route.can_move:
            return None
        before = self.address
        connection = self.route.connect(self, timeout_seconds)
        if self.address != before:
            return connection
        connection.close()
        return None

    def error_from_response(self, what: str, status: int, body: bytes) -> ApiError:
        """Convert a failed HTTP response to an error; *what* as for :meth:`error_from_problem`."""
        problem = _parse_json(body)
        members = problem if isinstance(problem, dict) else {}
        # Gateways may send JSON too. Only a node sets `instance`, and no node returns 504.
        if (
            status == 504
            or (status == 502 and "instance" not in members)
            or (status == 503 and "detail" not in members)
        ):
            return GatewayError(
                f"the gateway at {self.address} cannot reach the node",
                why=f"the gateway returned status {status}",
                remedy="check that the node is running, and read the gateway's log",
            )
        if problem is None:
            return self.gateway_error(status)
        return self.error_from_problem(what, status, members).on_node(members.get("node"))

    def error_from_problem(self, what: str, status: int, problem: dict[str, Any]) -> ApiError:
        """Convert an RFC 9457 problem document to an error, which supplies *what* if empty."""
        why = str(problem.get("detail") or problem.get("title") or f"status {status}")
        if not what:
            what, _, why = why.partition(": ")
        remedy, key = str(problem.get("remedy") or ""), str(problem.get("key") or "")
        if status in (401, 403):
            denial = LoginInvalidError if problem.get("code") == "login.ended" else NodeDeniedError
            return denial(
                what,
                why=why,
                remedy=remedy
                or "pass a valid token with --token-file, or run this command with sudo",
                key=key,
            )
        if status == 404:
            return ResourceMissingError(
                what, why=why, remedy=remedy or "check the node's version", key=key
            )
        if status in (429, 503):
            busy = NodeBusyError(what, why=why, remedy=remedy or "try again later", key=key)
            busy.node_code = str(problem.get("code") or "")
            return busy
        if status >= 500:
            # Only 5xx errors are logged; for 4xx the message is all there is.
            remedy = remedy or "see the node's log"
        refusal = NodeRefusedError(what, why=why, remedy=remedy, key=key)
        refusal.node_code = str(problem.get("code") or "")
        return refusal

    def _send_http_request(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        path: str,
        content: bytes | Iterable[bytes] | None,
        timeout_seconds: float,
        length: int | None,
    ) -> tuple[int, bytes]:
        import http.client
        import ssl

        headers = {"Accept": "application/json", **self.headers()}
        if length is not None:
            headers |= {"Content-Type": "application/octet-stream", "Content-Length": str(length)}
        elif content:
            headers["Content-Type"] = "application/json"
        sent = False
        try:
            # The node may respond before it has read the whole body.
            with suppress(
                BrokenPipeError, ConnectionResetError, ssl.SSLEOFError, ssl.SSLZeroReturnError
            ):
                connection.request(method, self.target(path), content, headers)
                sent = True
            # Otherwise a finalizer may close the response, and would swallow a Ctrl-C meanwhile.
            with connection.getresponse() as response:
                body = response.read(MAX_RESPONSE_BYTES + 1)
            if len(body) > MAX_RESPONSE_BYTES:
                raise NodeResponseError(
                    f"cannot read the response from {self.address}",
                    why=f"the response exceeds {MAX_RESPONSE_BYTES} bytes",
                    remedy="check that --address points to the REST API of a NovaCron node",
                )
            if response.length:
                # With a limit, read() returns a short body without complaint.
                raise http.client.IncompleteRead(body, response.length)
            return response.status, body
        except http.client.IncompleteRead as exc:
            raise NodeUnreachableError(
                f"the response from {self.address} is incomplete",
                why="the node or a gateway closed the connection early",
                remedy="check that the node is running with `novacron status`",
            ) from exc
        except (OSError, http.client.HTTPException) as exc:
            error = self.connection_error(exc, timeout_seconds)
            if length is None or sent:
                raise error from exc
            raise _UploadInterruptedError(
                "the upload was interrupted; nothing was imported",
                why=f"{error.what}: {error.why}",
                remedy="check that the node is running, and upload the file again",
            ) from exc


class _UploadInterruptedError(NodeUnreachableError):
    """The node received only part of a file, and discards it."""


def _parse_json(body: bytes) -> Any:
    """Parse *body* as JSON; return None if it is invalid."""
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        return None


def _asks_for_dry_run(content: bytes | Iterable[bytes] | None) -> bool:
    """Nodes refuse a field that they do not know, so none makes the change in spite of this one."""
    body = _parse_json(content) if isinstance(content, bytes) else None
    return isinstance(body, dict) and body.get("dry_run") is True


def _outcome_unknown_error(cause: ApiError, path: str) -> OutcomeUnknownError:
    """Return the error for an API write request that may or may not have taken effect."""
    hint = next(
        (
            advice
            for part, advice in _OUTCOME_HINTS
            if (path.endswith(part) if part.startswith("/") else path.startswith(part))
        ),
        "check with `novacron task list --all` and `novacron events`",
    )
    return OutcomeUnknownError(
        "the outcome is unknown: the node may have carried out the request",
        why=f"{cause.what}: {cause.why}",
        remedy=f"{hint} before retrying",
        key=cause.key,
    ).on_node(cause.node)


def client_for(args: argparse.Namespace) -> NodeClient:
    """Return a client for the node that the options in *args* select.

    Raises ConfigInvalidError, ContextError or, with no address or local node, NodeNotRunningError.
    """
    # Resolve once, so that a concurrent `context use` cannot redirect a running command.
    args.context = selected_context(args)
    if args.context == LOCAL and installation.is_client_only():
        client = _client_from_options(args)
    elif args.context == LOCAL:
        client = _client_from_local_config(args)
    else:
        context = Contexts().find(args.context)
        overrides = {
            name: value for name in context._asdict() if (value := getattr(args, name, None))
        }
        client = context_client(context._replace(**overrides))
        if not overrides.keys() & {"address", "ca_file"}:
            _follow_context(client, context, args)
    client.project = selected_project(args, client.project)
    client.node = getattr(args, "at_node", None) or ""
    client.losses, client.is_dry_run = losses_of(args), bool(getattr(args, "dry_run", False))
    return client


def _follow_context(client: NodeClient, context: Context, args: argparse.Namespace) -> None:
    from novacron.cli.node_choice import choice_for

    if not hasattr(args, "command"):
        # A shell's completion can show no notice, and must not wait.
        client.follow(context, "any")
        client.route = None
        return
    # One route for all clients of a command, so that it names another node once.
    client.follow(context, choice_for(args), getattr(args, "node_route", None))
    args.node_route = client.route


def learn_nodes(context: Context) -> None:
    """Have a *context* that was just saved learn the nodes of its cluster."""
    client = context_client(context)
    client.follow(context, "any")
    client.refresh_nodes()


def context_client(context: Context, *, with_token: bool = True) -> NodeClient:
    """Return a client for a saved context; it never uses the local node's token or CA."""
    url = parse_address(context.address)
    tls = url.scheme == "https" if url.scheme else not is_loopback(url.host)
    token = read_token(Path(context.token_file).expanduser(), required=True) if with_token else None
    ca_file = Path(context.ca_file).expanduser() if context.ca_file else None
    client = NodeClient(join_address(url.host, port_or_default(url)), token, ca_file, tls=tls)
    client.prefix, client.proxy, client.project = url.path, context.proxy, context.project
    if not (url.scheme or tls) and client.has_proxy():
        # Loopback here means the proxy's host: the token would cross the network in the clear.
        client.tls = True
    return client


def _client_from_options(args: argparse.Namespace) -> NodeClient:
    """Return a client for ``--address`` on a computer that has no node's token or CA."""
    if not args.address:
        from novacron.cli.client_only import no_cluster_error

        raise no_cluster_error()
    context = Context(args.address, args.token_file or "", args.ca_file or "")
    return context_client(context, with_token=bool(args.token_file))


def _client_from_local_config(args: argparse.Namespace) -> NodeClient:
    from novacron.cli.local_node import local_access

    access = local_access(args)
    url = parse_address(args.address or access.address)
    expected = {"on": True, "off": False, "auto": not is_loopback(url.host)}[access.tls]
    tls = url.scheme == "https" if url.scheme else expected
    # No certificate names a wildcard address; all name loopback.
    address = join_address(
        url.host if args.address else connectable_host(url.host), port_or_default(url)
    )
    token = read_token(Path(args.token_file), required=True) if args.token_file else access.token
    client = NodeClient(address, token, Path(args.ca_file or access.ca_file), tls=tls)
    client.ca_pem = "" if args.ca_file else access.ca_pem
    client.prefix = url.path
    client.user = rights.caller_name()
    return client
