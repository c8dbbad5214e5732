"""Commands that make one request: its route, and how its response is shown.

A route is written as an operation's is, but a segment in braces names a parsed argument. If that is
a list, one request is sent for each item. In a sentence, braces also name parsed arguments.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from urllib.parse import quote, urlencode

from novacron.cli.dry_runs import try_each
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.system.exits import FAILED

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cli.client import NodeClient

Response = TypeVar("Response")
Item = TypeVar("Item")

Fields = Callable[[Namespace], Mapping[str, object] | None]
"""Builds a request's body or query from the parsed arguments; may raise ArgumentError."""


class Request:
    """A command's route, with its *body* and *query*. None omits a parameter of the query.

    *action* is a sentence that completes "the node refused to", as in ``NodeClient.post``.
    """

    def __init__(
        self, route: str, body: Fields | None, query: Fields | None, action: str | None
    ) -> None:
        self.route, self.body, self.query, self.action = route, body, query, action

    def prepare(self, args: Namespace) -> tuple[list[Callable[[NodeClient], Any]], bool]:
        """Return a function that sends each request, and whether the route names a list."""
        method, path = self.route.split(" /")
        body = self.body(args) if self.body else None
        query = (self.query(args) if self.query else None) or {}
        suffix = urlencode({name: value for name, value in query.items() if value is not None})
        names = {part[1:-1]: vars(args)[part[1:-1]] for part in path.split("/") if part[0] == "{"}
        listed = next((name for name, value in names.items() if isinstance(value, list)), None)

        def send(values: Mapping[str, str], client: NodeClient) -> Any:
            target = path.format_map({name: quote_segment(one) for name, one in values.items()})
            target += suffix and f"?{suffix}"
            action = self.action and self.action.format_map({**vars(args), **values})
            if method == "GET":
                return client.get(target, action)
            if method == "DELETE":
                return client.delete(target, action or "")
            return (client.patch if method == "PATCH" else client.post)(target, body, action or "")

        each = [names | {listed: one} for one in names[listed]] if listed else [names]
        return [partial(send, values) for values in each], listed is not None


class Call(Request, Generic[Response]):
    """Sends a request, and prints the response as JSON or through *show*.

    *show* is a sentence, :class:`Columns`, or a function that is annotated with the response's
    type. *succeeded* decides the exit status, and *essence* is what ``--watch`` counts as a change.
    If the route names a list, ``--json`` prints the responses as the member *collect*.
    """

    def __init__(
        self,
        route: str,
        show: str | Callable[[Namespace, Response], str],
        body: Fields | None = None,
        *,
        query: Fields | None = None,
        action: str | None = None,
        succeeded: Callable[[Response], bool] | None = None,
        essence: Callable[[Response], object] | None = None,
        collect: str = "",
    ) -> None:
        super().__init__(route, body, query, action)
        self.show, self.succeeded, self.essence, self.collect = show, succeeded, essence, collect

    def __call__(self, args: Namespace) -> int:
        from novacron.cli.client import client_for

        def text(response: Response) -> str:
            show = self.show
            return _fill_in(show, vars(args)) if isinstance(show, str) else show(args, response)

        requests, several = self.prepare(args)
        client = client_for(args)
        if several:
            results = try_each(requests, lambda send: send(client))
            print_result(args, {self.collect: results}, lambda: map(text, results))
            return 0 if len(results) == len(requests) else FAILED
        response = requests[0](client)
        if self.essence:
            args.essence = self.essence(response)
        print_result(args, response, lambda: text(response))
        return 0 if self.succeeded is None or self.succeeded(response) else FAILED


class Start(Request):
    """Starts a task and follows it; its command gets ``--no-wait`` and ``--quiet``.

    *show* is a function or a sentence, in which ``{subject}`` is the task's subject. With *notes*,
    the task's warnings and what it moved to the trash follow.
    """

    def __init__(
        self,
        route: str,
        show: str | Callable[[Namespace, responses.Task], str],
        body: Fields | None = None,
        *,
        query: Fields | None = None,
        notes: bool = False,
    ) -> None:
        super().__init__(route, body, query, None)
        self.show, self.notes = show, notes

    def __call__(self, args: Namespace) -> int:
        from novacron.cli.task_progress import TaskRunner, with_notes

        def summarize(task: responses.Task) -> str:
            show, values = self.show, {**vars(args), "subject": task["subject"]}
            line = _fill_in(show, values) if isinstance(show, str) else show(args, task)
            return with_notes(line, task) if self.notes else line

        requests, several = self.prepare(args)
        with TaskRunner(args) as runner:
            return runner.run(requests, summarize, several=several)


class Columns(Generic[Item]):
    """Shows the list *member* of a response as a table, or the text *empty*.

    *row* returns an item's cells; without it, the *headings* are the names of the item's fields.
    """

    def __init__(
        self,
        member: str,
        headings: str,
        row: Callable[[Item], Sequence[object]] | None = None,
        *,
        empty: str = "",
    ) -> None:
        self.member, self.headings, self.row, self.empty = member, headings.split(), row, empty

    def __call__(self, args: Namespace, response: Mapping[str, Any]) -> str:
        rows = [
            self.row(item) if self.row else [item[name] for name in self.headings]
            for item in response[self.member]
        ]
        return table(self.headings, rows) if rows or not self.empty else self.empty


def quote_segment(text: str) -> str:
    """Percent-encode *text* as one URL path segment; the node validates it."""
    return quote(text, safe="") or "-"


def _fill_in(sentence: str, values: Mapping[str, object]) -> str:
    return sentence.format_map({name: cell(value) for name, value in values.items()})
