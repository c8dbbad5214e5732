"""What holds for a VM, and what a change would do to that."""

from typing import Annotated, Literal, NotRequired, TypedDict

PromiseKind = Literal[
    "failover",
    "replica",
    "schedule",
    "backup",
    "site_copy",
    "delete_protection",
    "autostart",
    "start_order",
    "near",
    "away_from",
    "port",
]
PartKind = Literal[
    "vm",
    "disk",
    "nic",
    "snapshot",
    "disk_content",
    "firmware",
    "trash_entry",
    "stored_backup",
    "stored_copy",
]
Outcome = Literal[
    "destroys", "trashes", "ends", "stops", "restarts", "needs_restart", "changes", "begins"
]


class VmPromise(TypedDict):
    """Something that was asked for a VM, and whether it holds."""

    kind: PromiseKind
    subject: Annotated[str, "The schedule, site, port or other VM; empty if the kind has none."]
    holds: bool
    text: str
    """For people: what was asked for and, after a colon, what was found, as in "replica every
    5 min: on node-b, 40 s old"."""
    why: Annotated[str, "Why it does not hold; empty if it does."]
    remedy: Annotated[str, "What to do about that; may be empty."]


class VmPromises(TypedDict):
    """What holds for a VM."""

    promises: Annotated[list[VmPromise], "In the order of their kinds. Empty if nothing was asked."]
    unchecked: list[str]
    """Why promises may be missing from that list, as while a component is down."""


class PlanEffect(TypedDict):
    """One consequence of a change for one VM."""

    vm: Annotated[str, "The VM's name before the change."]
    vm_id: str
    outcome: Outcome
    """destroys: data or a device is gone for good. trashes: it goes to the trash. ends, changes,
    begins: a promise does. stops, restarts: the VM does now. needs_restart: the change waits for
    the VM's next start."""
    kind: Annotated[str, "The kind of a promise, or vm, disk, nic, snapshot and the like."]
    subject: Annotated[str, "Which one of that kind; empty if a VM has only one."]
    text: Annotated[str, "The whole consequence, for people."]


class PlanRefusal(TypedDict):
    """Why the change would be refused."""

    code: Annotated[str, "The error code with which the change would fail."]
    what: str
    why: str
    remedy: str


class Plan(TypedDict):
    """What a change does to the VMs that it concerns."""

    effects: Annotated[list[PlanEffect], "The gravest come first."]
    omitted: Annotated[int, "How many further effects the list has no room for."]
    refusal: Annotated[PlanRefusal | None, "Null unless a dry run has found an obstacle."]
    unknown: Annotated[list[str], "What could not be checked, and why. It blocks nothing."]
    notes: list[str]


class Planned(TypedDict):
    """The base of the responses of changes that have a dry run."""

    plan: NotRequired[Plan | None]
    """What the change does, as the node planned it just before. Only in the response to a change
    that has an effect, or whose plan is incomplete."""


class SequencePlans(TypedDict):
    """The plans of steps that follow each other."""

    sequence: Annotated[str, "Send it with further steps, to have them judged after these."]
    plans: list[Plan]
    """One for each step, in order. If the steps took long, only for the first ones, but at least
    one: send the others again."""
