"""Traits for the tasks that tests define."""

from novacron.tasks.traits import Holding, Traits

PLAIN = Traits(
    title="Making {}",
    report="plain",
    resource=None,
    visible_to="project except default",
    takes_slot=True,
    delays_balancing="",
    cancelled_without=(),
    reads=None,
    holds=Holding(
        effect="none",
        pools="all",
        needs_whole_disks=True,
        displaces_view=True,
        failover="suspended",
        is_brief=False,
        despite_rollback=False,
    ),
)
