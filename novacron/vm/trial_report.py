"""What the guest of a trial has shown of its NICs since its start, as the VM's record holds it."""

from __future__ import annotations

from pydantic import Field

from novacron.files.stored import Stored


class NicSighting(Stored):
    """Names and addresses come from the guest. They are printable, and bounded in size."""

    guest_name: str = ""
    reported: tuple[str, ...] = ()
    """The agent's addresses, with their prefixes."""
    claimed: tuple[str, ...] = ()
    """The addresses in the guest's own frames."""
    has_sent: bool = False
    asks_dhcp: bool = False


class TrialReport(Stored):
    run: str = ""
    """Identifies the QEMU process."""
    is_settled: bool = False
    """Whether the guest has had the time to set its NICs up."""
    has_agent: bool = False
    nics: dict[str, NicSighting] = Field(default_factory=dict)  # by MAC, in lower case
    other_interfaces: dict[str, tuple[str, ...]] = Field(default_factory=dict)
    """The addresses of those with no NIC's MAC, such as bridges, by their names."""
