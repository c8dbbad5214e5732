"""Applies an operation's declaration of its request fields."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import cache
from typing import TypeVar

from pydantic import BaseModel

Request = TypeVar("Request", bound=BaseModel)
Rewrite = Callable[[str, BaseModel, str, object], Awaitable[object]]
"""Takes a kind, a record, its field and that field's value or one of its items."""


@cache
def kinds_of(fields: str) -> Mapping[str, str]:
    """Return the kind of each declared field, in order; empty for one that names nothing."""
    return {path: kind for path, _, kind in (word.partition(":") for word in fields.split())}


def given_fields(record: BaseModel, prefix: str = "") -> Iterator[str]:
    """Yield the path of each field that the caller has given a value."""
    for name in record.model_fields_set:
        value = getattr(record, name)
        items = value if isinstance(value, tuple | list) else (value,)
        for item in items:
            if isinstance(item, BaseModel):
                yield from given_fields(item, f"{prefix}{name}.")
            elif item is not None:
                yield prefix + name


async def rewritten(request: Request, fields: str, rewrite: Rewrite) -> Request:
    """Return *request* with each field that has a kind replaced, in the order of *fields*."""
    for path, kind in kinds_of(fields).items():
        if kind:
            request = await _with_path_rewritten(request, path, kind, rewrite)
    return request


async def _with_path_rewritten(record: Request, path: str, kind: str, rewrite: Rewrite) -> Request:
    name, _, rest = path.partition(".")

    async def replace(item: object) -> object:
        if not rest:
            return await rewrite(kind, record, name, item)
        if isinstance(item, BaseModel):
            return await _with_path_rewritten(item, rest, kind, rewrite)
        return item

    old = getattr(record, name)
    new = (
        tuple([await replace(one) for one in old]) if isinstance(old, tuple) else await replace(old)
    )
    # An unchanged field stays unset, which an older node needs and some handlers tell apart.
    return record if new == old else record.model_copy(update={name: new})
