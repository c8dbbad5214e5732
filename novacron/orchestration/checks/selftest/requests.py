"""Request models for the cluster test."""

from typing import Final, Literal

from pydantic import Field

from novacron.orchestration.frame.requests import Reference, Request

Part = Literal[
    "fsync", "locks", "paths", "boot", "pools", "networks", "migration", "backups", "growth"
]
GUESTLESS_PARTS: Final = frozenset({"fsync", "locks", "paths"})


class RunClusterTest(Request):
    """Without a field, all parts run. `clone`, `power_cut`, `speed` and `clean` each run instead of them."""

    only: tuple[Part, ...] = Field((), max_length=16, description="The parts to run. Empty: all.")
    clone: Reference | None = Field(
        None, description="Boot, migrate and restore a clone of this VM, without NICs."
    )
    power_cut: str | None = Field(
        None,
        min_length=1,
        max_length=255,
        description="Test a fail-over from this empty node. The task's progress says when to cut its power.",
    )
    clean: bool = Field(
        False, description="End a test that is running, and remove what tests have left."
    )
    speed: bool = Field(False, description="Compare the speed of guests with that of their hosts.")

    @property
    def uses_guests(self) -> bool:
        return not (self.clean or (self.only and GUESTLESS_PARTS.issuperset(self.only)))
