"""The records of the replicas that this node holds for others."""

from __future__ import annotations

from typing import Final

from novacron.database.host_records import HostRecords
from novacron.vm.spec import Image, Stored, Vm

KIND: Final = "replica"


class Round(Stored):
    """The contents of a replica, apart from its disks."""

    moment: str
    """Names what the disks held."""
    at: float
    """Seconds since the epoch, by the clock of the machine's node."""
    node_name: str
    machine: Vm
    images: tuple[Image, ...] = ()
    """Kernel, initrd and medium. Disks come with all that they show of theirs."""
    variables: str = ""
    """The UEFI variables: deflated, in base64."""


class Replica(Stored):
    id: str
    owner: str
    """Id of the node that began a round last, which alone may have it removed."""
    round: Round | None = None
    """The last whole one, with the pools of this node."""
    folded: bool = True


class ReplicaIndex:
    def __init__(self, records: HostRecords) -> None:
        self._records = records
        self.by_vm: dict[str, Replica] = {}

    async def open(self) -> None:
        """Raises DatabaseError."""
        for body in await self._records.load(KIND):
            replica = Replica.model_validate_json(body)
            self.by_vm[replica.id] = replica

    def rounds(self) -> list[Round]:
        """The last complete round of each replica."""
        return [one.round for one in self.by_vm.values() if one.round is not None]

    def users(self, image: Image) -> list[str]:
        """The replicas that need *image*, by name."""
        return [
            f"the replica of {one.machine.name}"
            for one in self.rounds()
            if any(needed.sha256 == image.sha256 for needed in one.images)
        ]
