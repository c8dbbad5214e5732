"""Response records of a storage pool check."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response


class PoolFinding(Response):
    """One difference between a pool and the node's records."""

    pool: str
    kind: Literal["absent", "missing", "broken", "orphan", "unmerged", "stale"]
    file: str = Field(description="File path within the pool; empty if the whole pool is absent.")
    vm: str | None = Field(description="Name of the VM that the file belongs to.")
    summary: str
    remedy: str
    repaired: bool


class PoolReport(Response):
    """The result of a pool check."""

    clean: bool = Field(description="Whether no problems were found, or all were repaired.")
    findings: list[PoolFinding]
