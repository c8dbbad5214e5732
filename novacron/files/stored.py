"""The base of the records that a node stores as JSON."""

import operator
import uuid

from pydantic import BaseModel, ConfigDict, Field

OMITTED_IF_EMPTY = Field(exclude_if=operator.not_)
"""Annotates a later field, so that a record which does not use it is stored as before."""


def new_id() -> str:
    """Return a new random UUID."""
    return str(uuid.uuid4())


class Stored(BaseModel):
    """An immutable record stored as JSON. Use ``model_copy(update=…)`` to change it."""

    model_config = ConfigDict(extra="ignore", frozen=True, defer_build=True)
