"""The stored arguments of the tasks that drain a node and end the drain."""

from novacron.tasks.record import TaskArguments


class Drain(TaskArguments):
    KIND = "node.drain"
    to: str | None = None
    reason: str = ""
    for_shutdown: bool = False


class Undrain(TaskArguments):
    KIND = "node.undrain"
