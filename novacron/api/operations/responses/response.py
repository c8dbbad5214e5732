"""The base class of all response records."""

from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field


class Response(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True, defer_build=True)


Timestamp = Annotated[float, Field(description="Seconds since the epoch.")]
Object = dict[str, Any]
