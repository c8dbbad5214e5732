"""The markers and field types that all responses use."""

from typing import Annotated, Any, NamedTuple, TypeVar

Timestamp = Annotated[float, "Seconds since the epoch."]
Object = dict[str, Any]
"""A JSON object whose keys the API does not promise."""

OPEN_ENDED: set[type] = set()
_Response = TypeVar("_Response", bound=type)


class Default(NamedTuple):
    """What the absence of a ``NotRequired`` field means, if not null or its type's empty value."""

    value: object


def open_ended(response: _Response) -> _Response:
    """Mark a response that has more fields than its schema lists."""
    OPEN_ENDED.add(response)
    return response
