"""Validates a call's path, query and body into its request record, reporting all errors at once."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NoReturn

from pydantic import BaseModel, ValidationError

from novacron.api.errors import InvalidRequestError

if TYPE_CHECKING:
    from novacron.api.operations.operation import Operation


def parse_request(
    operation: Operation, path: Mapping[str, str], query: Iterable[tuple[str, str]], body: bytes
) -> BaseModel:
    """Validate a REST call into its request record; InvalidRequestError never quotes the input."""
    record, query = operation.handler_record(), list(query)
    # Building the parameters of a list takes milliseconds, which a call without them is spared.
    if any(name not in record.model_fields for name, _ in query):
        record = operation.request_record()
    if operation.forgiving:
        query = (
            [] if operation.has_body else [one for one in query if one[0] in record.model_fields]
        )
        query = dict(query).items()
        if record.model_fields.keys() == path.keys():
            body = b""
    if not operation.has_body:
        return parse_query(record, path, query)
    faults = [(f"query.{name}"[:100], "parameters must be sent in the body") for name, _ in query]
    fields = _parse_json_object(body)
    faults += [(f"body.{name}", "already given in the path") for name in path if name in fields]
    text = json.dumps({**fields, **path})
    # Strict: a number sent as a JSON string is an error, but the first release accepted some.
    strict = None if operation.forgiving else True
    return _validate(
        record, lambda record: record.model_validate_json(text, strict=strict), faults, path, "body"
    )


def parse_query(
    record: type[BaseModel], path: Mapping[str, str], query: Iterable[tuple[str, str]]
) -> BaseModel:
    """Build a *record* from path and query strings, or raise InvalidRequestError."""
    fields = dict(path)
    faults = []
    for name, text in query:
        if name in fields:
            where = "path" if name in path else "query"
            faults.append((f"query.{name}"[:100], f"already given in the {where}"))
        else:
            fields[name] = text
    return _validate(
        record, lambda record: record.model_validate_strings(fields), faults, path, "query"
    )


def parse_fields(record: type[BaseModel], fields: Mapping[str, Any]) -> BaseModel:
    """Build a *record* from the fields of one message, or raise InvalidRequestError."""
    try:
        text = json.dumps(fields, allow_nan=False)
    except ValueError:
        raise InvalidRequestError([("message", "numbers must be finite")]) from None
    return _validate(record, lambda record: record.model_validate_json(text), [], {}, "message")


def _validate(
    record: type[BaseModel],
    validate: Callable[[type[BaseModel]], BaseModel],
    faults: list[tuple[str, str]],
    path: Mapping[str, str],
    place: str,
) -> BaseModel:
    """Call *validate*, and raise InvalidRequestError with *faults* plus any errors it finds.
    *place* is the location reported for fields that are not in *path*."""
    try:
        found = validate(record)
    except ValidationError as exc:
        from novacron.api.rest.validation_messages import format_error

        for error in exc.errors(include_url=False):
            first = str(error["loc"][0]) if error["loc"] else ""
            where = ".".join(["path" if first in path else place, *map(str, error["loc"])])
            faults.append((where[:200], format_error(record, error)))
        # Not chained: the original error quotes the input, which may contain a secret.
        raise InvalidRequestError(faults) from None
    if faults:
        raise InvalidRequestError(faults)
    return found


def _parse_json_object(body: bytes) -> dict[str, Any]:
    """Parse *body* as a JSON object; an empty body is an empty object."""
    if not body.strip():
        return {}
    try:
        found = json.loads(body, parse_constant=_reject_nan_and_infinity)
    except (ValueError, RecursionError) as exc:
        # Report only the position, never the text.
        where = f" at line {exc.lineno}" if isinstance(exc, json.JSONDecodeError) else ""
        raise InvalidRequestError([("body", f"invalid JSON{where}")]) from None
    if not isinstance(found, dict):
        raise InvalidRequestError([("body", 'must be a JSON object: {"name": value, …}')])
    return found


def _reject_nan_and_infinity(constant: str) -> NoReturn:
    raise ValueError(constant)
