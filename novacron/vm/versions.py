"""Versions of the VM spec: which releases can hold a VM without losing a setting or a device.

A release ignores the fields that it does not know. So every field that was added to a stored record of a
VM says since when it exists, as in ``tpm: Annotated[Tpm | None, Since(4)] = None``, and a VM needs that
version while the field differs from its default. A VM that uses nothing new fits every release.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from pydantic import BaseModel

FIRST_SPEC_VERSION: Final = 1  # of releases that neither state nor check a version
SPEC_VERSION: Final = 13  # the newest supported; the first release that adds a field raises it
PROJECTS_SPEC_VERSION: Final = 7
SITES_SPEC_VERSION: Final = 7  # every paired site supports it
IDENTITY_SPEC_VERSION: Final = 8  # of the generation ID and the guest's UUID
MEMBER_TOKENS_SPEC_VERSION: Final = 8  # every release that states it knows the tokens of members
BALANCING_SPEC_VERSION: Final = 9  # of the releases that store a VM's exemption
GROWTH_SPEC_VERSION: Final = 9  # of the maxima, and of what was hot-plugged within them
FENCE_SPEC_VERSION: Final = 10  # of the releases that wait for the fence of a shared directory
REBUILD_SPEC_VERSION: Final = 10  # of the releases that know the instance id of a rebuilt VM
HEIRS_SPEC_VERSION: Final = 10  # of the releases whose VMs follow a peer that was restored
EJECTION_SPEC_VERSION: Final = 11  # of the releases that leave out what a guest has ejected
SPEED_SPEC_VERSION: Final = 12  # of the CPU's flags, NUMA, CPU shares, and the tuning of I/O
TRIAL_NICS_SPEC_VERSION: Final = 13  # of the isolated NICs of trials
GUEST_VIEW_SPEC_VERSION: Final = 13  # of kept PCI addresses and serial numbers, and a fifth NIC
WINDOWS_SPEC_VERSION: Final = 13  # of the ConfigDrive, and of VMs that are not frozen
DIRECTORY_SPEC_VERSION: Final = 13  # every release that states it knows the directory's users
TEMPLATE_SPEC_VERSION: Final = 13  # of the releases that know the hardware of an image


class Since:
    """Marks a field with the spec version that introduced it.

    ``Since(FIRST_SPEC_VERSION)`` marks a later field that an older node may drop without harm.
    *feature* names it in error messages, and defaults to the field's name. With *when*, the
    version is needed only for those records that an older release would treat differently.
    """

    def __init__(
        self, version: int, feature: str = "", when: Callable[[Any], bool] = lambda record: True
    ) -> None:
        self.version = version
        self.feature = feature
        self.when = when


def required_version(*records: BaseModel) -> int:
    """Return the lowest spec version that can represent *records*, such as a VM."""
    return max((version for version, _ in _used_features(records)), default=FIRST_SPEC_VERSION)


def check_receiver(vm: BaseModel, version: int, what: str, receiver: str) -> None:
    """Raise VmUnavailableError if node *receiver*, at spec *version*, would lose part of *vm*.

    *what* describes the failure, as in "cannot migrate web".
    """
    lost = {feature: needed for needed, feature in _used_features([vm]) if needed > version}
    if not lost:
        return
    named = ", ".join(sorted(filter(None, lost)))
    raise VmUnavailableError(
        what,
        why=f"the VM needs spec version {max(lost.values())}{f' for {named}' if named else ''}, and "
        f"the release on {receiver} supports version {version}",
        remedy=f"upgrade {receiver}" + (f", or stop using {named}" if named else ""),
    )


def _used_features(value: Any) -> Iterator[tuple[int, str]]:
    """Yield the spec version and name of every versioned feature in use, at any depth."""
    if isinstance(value, tuple | list):
        for item in value:
            yield from _used_features(item)
    elif isinstance(value, dict):
        yield from _used_features(list(value.values()))
    elif hasattr(type(value), "model_fields"):
        # Trust the stated version of a later release's spec: its new fields are unknown here.
        stated = getattr(value, "spec_version", FIRST_SPEC_VERSION)
        if stated > SPEC_VERSION:
            yield stated, ""
        model: type = type(value)
        for name, since, default in _fields_with_since_version(model):
            if getattr(value, name) != default and since.when(value):
                yield since.version, since.feature or name
        yield from _used_features([one for one in vars(value).values() if not isinstance(one, str)])


@cache
def _fields_with_since_version(record: Any) -> list[tuple[str, Since, Any]]:
    """Return a model's fields that state the VM spec version which introduced them."""
    return [
        (name, marker, field.get_default(call_default_factory=True))
        for name, field in record.model_fields.items()
        for marker in field.metadata
        if isinstance(marker, Since)
    ]
