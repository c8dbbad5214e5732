"""The base class and key types of configuration sections; see :mod:`novacron.config.schema`."""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field
from pydantic.config import JsonDict

from novacron.pacing import timeouts

# The string names the unit. novacron.config.keys uses it for parsing; Pydantic ignores it.
Seconds = Annotated[float, Field(gt=0, le=86400 * 366), "seconds"]
Port = Annotated[int, Field(ge=0, le=65535)]
Fraction = Annotated[float, Field(ge=0, le=1)]
Size = Annotated[int, Field(ge=0), "bytes"]
Bytes = Annotated[int, "bytes"]
Rate = Annotated[int, Field(ge=0), "rate"]
Days = Annotated[int, "days"]
FilePath = Annotated[str, "path"]

ComponentClass = Literal["critical", "degraded", "warning"]

RELOADABLE: JsonDict = {"reloadable": True}
"""Marks a key that SIGHUP applies to the running node; every other one needs a restart."""

REFERENCE: JsonDict = {
    "reference": True,
    "accepted": "a reference: file:PATH, env:NAME or credential:NAME (systemd)",
}
"""Marks a secret reference. Errors never quote its value, which may be the secret itself."""


class Section(BaseModel):
    """Base class of configuration sections: immutable, strictly typed, no unknown keys.

    Keys are validated one by one, by their types alone. Other checks belong in ``rules.py``.
    """

    model_config = ConfigDict(
        extra="forbid",
        frozen=True,
        strict=True,
        hide_input_in_errors=True,
        allow_inf_nan=False,
        defer_build=True,
    )

    def hang_timeout(self, key: str) -> float:
        """Return the seconds of *key*, a guard against a hang, stretched unless it is configured."""
        seconds: float = getattr(self, key)
        return seconds if key in self.model_fields_set else timeouts.hang_timeout(seconds)
