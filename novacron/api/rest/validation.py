"""Validates path, query and body of a call into its request record, and lists all faults at once."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NoReturn

from pydantic import ValidationError

from novacron.api.errors import InvalidRequestError
from novacron.api.rest.faults import message

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.operation import Operation


def read(
    operation: Operation,
    path: Mapping[str, str],
    query: Iterable[tuple[str, str]],
    body: bytes,
) -> BaseModel:
    """The record of a request for *operation*.

    Raises:
      InvalidRequestError: says where and what is wrong, without what stood there.
    """
    record = operation.request_record()
    if operation.forgiving:
        query = (
            [] if operation.has_body else [one for one in query if one[0] in record.model_fields]
        )
        query = dict(query).items()
        if record.model_fields.keys() == path.keys():
            body = b""
    if not operation.has_body:
        return read_query(record, path, query)
    faults = [
        (f"query.{name}"[:100], "this call takes its parameters in the body") for name, _ in query
    ]
    given = _object(body)
    faults += [(f"body.{name}", "the path has it already") for name in path if name in given]
    text = json.dumps({**given, **path})
    # Strict: a number written as a text is a mistake in JSON. The first release took some.
    strict = None if operation.forgiving else True
    return _made(
        record,
        lambda record: record.model_validate_json(text, strict=strict),
        faults,
        path,
        "body",
    )


def read_query(
    record: type[BaseModel], path: Mapping[str, str], query: Iterable[tuple[str, str]]
) -> BaseModel:
    """A *record* whose fields stand in the path and the query, as text.

    Raises:
      InvalidRequestError: as :func:`read`.
    """
    given = dict(path)
    faults = []
    for name, text in query:
        if name in given:
            where = "path" if name in path else "query"
            faults.append((f"query.{name}"[:100], f"the {where} has it already"))
        else:
            given[name] = text
    return _made(record, lambda record: record.model_validate_strings(given), faults, path, "query")


def read_fields(record: type[BaseModel], fields: Mapping[str, Any]) -> BaseModel:
    """A *record* whose fields came in one message.

    Raises:
      InvalidRequestError: as :func:`read`.
    """
    try:
        text = json.dumps(fields, allow_nan=False)
    except ValueError:
        raise InvalidRequestError([("message", "a number in it is not finite")]) from None
    return _made(record, lambda record: record.model_validate_json(text), [], {}, "message")


def _made(
    record: type[BaseModel],
    make: Callable[[type[BaseModel]], BaseModel],
    faults: list[tuple[str, str]],
    path: Mapping[str, str],
    place: str,
) -> BaseModel:
    """Call *make*; raises with *faults* and those it finds. *place* is where fields stand that
    are not in the *path*."""
    try:
        found = make(record)
    except ValidationError as exc:
        for error in exc.errors(include_url=False):
            first = str(error["loc"][0]) if error["loc"] else ""
            where = ".".join(["path" if first in path else place, *map(str, error["loc"])])
            faults.append((where[:200], message(record, error)))
        # Without the error, which quotes the input: that may hold a secret.
        raise InvalidRequestError(faults) from None
    if faults:
        raise InvalidRequestError(faults)
    return found


def _object(body: bytes) -> dict[str, Any]:
    """A JSON object out of *body*; nothing there is an empty one."""
    if not body.strip():
        return {}
    try:
        found = json.loads(body, parse_constant=_refuse)
    except (ValueError, RecursionError) as exc:
        # Of a JSON fault the place; its message never quotes the text.
        where = f" at line {exc.lineno}" if isinstance(exc, json.JSONDecodeError) else ""
        raise InvalidRequestError([("body", f"it is not JSON{where}")]) from None
    if not isinstance(found, dict):
        raise InvalidRequestError([("body", 'it is not a JSON object: {"name": value, …}')])
    return found


def _refuse(constant: str) -> NoReturn:
    raise ValueError(constant)
