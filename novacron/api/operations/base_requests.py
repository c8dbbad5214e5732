"""The base of requests, and the empty one: lists need no other, and defining them takes 10 ms."""

from pydantic import BaseModel, ConfigDict


class Request(BaseModel):
    """Base class of requests. Unknown fields are errors, so misspelt options are not ignored."""

    # defer_build: most nodes never receive most of these requests.
    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


class Nothing(Request):
    """A request without parameters."""
