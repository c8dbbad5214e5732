"""The stored arguments of the tasks that drain a node and end the drain."""

from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits


class DrainOrUndrain(TaskArguments):
    """A node runs one such task at a time."""


class Drain(DrainOrUndrain):
    KIND = "node.drain"
    TRAITS = Traits(
        title="Draining {}",
        report="drain",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="the drain",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    to: str | None = None
    reason: str = ""
    for_shutdown: bool = False


class Undrain(DrainOrUndrain):
    KIND = "node.undrain"
    TRAITS = Traits(
        title="Undraining {}",
        report="undrain",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="the drain",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
