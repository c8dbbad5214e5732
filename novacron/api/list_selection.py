"""Filters and pages a list, on the node that has the client and after the filter of projects.

Handlers and peers get the request as it was released, so a node of any release can serve it.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from operator import itemgetter
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.api.lists.cursors import Place, digest_of, read_cursor, write_cursor
from novacron.api.lists.filters import Item, matcher, read_filter
from novacron.api.lists.table import DEFAULT_LIMIT, LISTS
from novacron.units import VmId

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Operation, Response

_Item = TypeVar("_Item", bound=Item)


async def select(
    operation: Operation,
    caller: Caller,
    request: BaseModel,
    perform: Callable[[BaseModel], Awaitable[Response]],
) -> Response:
    """Return the part of *perform*'s list that *request* asks for. Raises InvalidRequestError."""
    record = operation.handler_record()
    given = {name: getattr(request, name) for name in request.model_fields_set}
    own = {name: given.pop(name) for name in given.keys() & record.model_fields.keys()}
    released = record.model_construct(**own)
    if not (asked := {name: value for name, value in given.items() if value is not None}):
        return await perform(released)
    selection = Selection(operation, caller, released, asked)
    caller.takes_json_text = False
    caller.page = selection if selection.limit else None
    try:
        return selection.apply(await perform(released))
    finally:
        caller.page = None


class Selection:
    """The filters and the page of one call."""

    def __init__(
        self, operation: Operation, caller: Caller, released: BaseModel, asked: Mapping[str, Any]
    ) -> None:
        self._listing = listing = LISTS[operation.answer]
        self._caller = caller
        self._words = {
            name: read_filter(name, declared, asked[name])
            for name, declared in listing.filters.items()
            if name in asked
        }
        self._since: float = asked.get("since", -math.inf)
        self._until: float = asked.get("until", math.inf)
        # `fresh` decides how old the items may be, not which they are.
        others = released.model_dump(mode="json", exclude={"fresh"}, exclude_defaults=True)
        project = caller.principal.project
        self._digest = digest_of(
            [operation.name, project, others, self._words, self._since, self._until]
        )
        self.limit: int = asked.get("limit", DEFAULT_LIMIT if "cursor" in asked else 0)
        """0 for the whole list."""
        cursor = asked.get("cursor", "").strip()
        self.after = read_cursor(self._digest, cursor) if cursor else None

    @cached_property
    def _tests(self) -> Sequence[Callable[[Item], bool]]:
        """Built late, when the call's scope is known."""
        filters, project = self._listing.filters, self._caller.scope.current
        return [matcher(filters[name], words, project) for name, words in self._words.items()]

    def _matches(self, item: Item) -> bool:
        if self._listing.by_age and not self._since <= item["created_at"] < self._until:
            return False
        return all(test(item) for test in self._tests)

    def _place(self, item: Item) -> Place:
        listing = self._listing
        age = float(item["created_at"]) if listing.by_age else 0.0
        identity = " ".join(str(item.get(field)) for field in listing.identity).lower()
        return -age if listing.by_age == "newest first" else age, identity

    def apply(self, response: Mapping[str, Any]) -> Response:
        """Return *response* with only the chosen items. Its other fields stay on every page."""
        lists = {key: [*filter(self._matches, response[key])] for key in self._listing.lists}
        if not self.limit:
            return {**response, **lists}
        rows = [(self._place(item), key, item) for key, items in lists.items() for item in items]
        rows = [row for row in rows if self.after is None or row[0] > self.after]
        rows.sort(key=itemgetter(0))
        end = self.limit
        # Two nodes may report one thing, and the next page begins after its place.
        while end < len(rows) and rows[end][0] == rows[end - 1][0]:
            end += 1
        page = {key: [item for _, of, item in rows[:end] if of == key] for key in lists}
        cursor = write_cursor(self._digest, rows[end - 1][0]) if end < len(rows) else None
        return {**response, **page, "next_cursor": cursor}

    def enough_vms(
        self, ids: Iterable[VmId], describe: Callable[[Collection[VmId]], Iterable[_Item]]
    ) -> list[_Item]:
        """Return the VMs that :meth:`apply` needs, having described few others of *ids*."""
        after = self.after[1] if self.after else ""
        left = sorted(id for id in ids if id > after)
        lists = self._caller.scope.lists
        found: list[_Item] = []
        start, count = 0, self.limit + 1  # One more shows that there is a next page.
        while start < len(left) and len(found) <= self.limit:
            batch = describe(frozenset(left[start : start + count]))
            found += (vm for vm in batch if lists(vm["name"]) and self._matches(vm))
            start, count = start + count, 2 * count
        return found
