"""The result of the task of `novacron cluster test`."""

from typing import Annotated, Literal, TypedDict

CheckName = Literal[
    "node",
    "fsync",
    "locks",
    "boot",
    "cpu",
    "windows",
    "pool",
    "move",
    "backup",
    "network",
    "connection",
    "clone",
    "migration",
    "restore",
    "fail-over",
    "cleanup",
]
CheckStatus = Literal["passed", "warning", "failed", "left_out"]


class ClusterCheck(TypedDict):
    check: CheckName
    status: CheckStatus
    nodes: Annotated[list[str], "The nodes that it is about; of a migration, from and to."]
    subject: Annotated[str, "The name of its pool, backup target, network or VM; or empty."]
    kind: Annotated[str, "The kind of that subject, such as `shared rbd` or `s3`; or empty."]
    code: Annotated[str, "The cause, such as `network.mtu`; empty if the check has passed."]
    summary: str
    remedy: str
    figures: Annotated[dict[str, float], "What it measured. Each key ends with its unit."]


class TestedHost(TypedDict):
    node: str
    version: str
    qemu: str
    accelerator: str
    cpu: Annotated[str, "The model of its processor."]
    cpus: int
    memory_bytes: int


class ClusterTestResult(TypedDict):
    seconds: float
    hosts: Annotated[list[TestedHost], "Those that took part."]
    checks: list[ClusterCheck]
    failed: Annotated[list[str], "A line for each check that failed."]
