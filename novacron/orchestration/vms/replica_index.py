"""The records of the replicas that this node holds for others."""

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from pydantic import Field

from novacron.database.host_records import HostRecords
from novacron.files.stored import Stored
from novacron.tasks.stored_records import UnreadableRecord, load_records
from novacron.units import VmId
from novacron.vm.devices.firmware import VARIABLES_NAME
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.images.names import content_reference

KIND: Final = "replica"


class Round(Stored):
    """The contents of a replica, apart from its disks."""

    moment: str
    """Identifies the point in time that the disks reflect."""
    at: float
    """Seconds since the epoch, by the clock of the VM's node."""
    node_name: str
    machine: Vm
    images: tuple[Image, ...] = ()
    """Kernel, initrd and ISOs. Disks are copied with the contents of their backing images."""
    variables: str = ""
    """The UEFI variables: deflated, in base64. Earlier releases know no other state file."""
    state_files: dict[str, str] = Field(default_factory=dict)
    """The other state files by name, encoded alike."""

    def with_state(self, contents: Mapping[str, bytes]) -> Round:
        """Return a copy of the round with these state files, compressed. Blocks."""
        encoded = {name: b64encode(zlib.compress(data)).decode() for name, data in contents.items()}
        variables = encoded.pop(VARIABLES_NAME, "")
        return self.model_copy(update={"variables": variables, "state_files": encoded})

    def state(self, name: str) -> bytes | None:
        """Return the contents of a state file, or None if the round lacks it."""
        encoded = self.variables if name == VARIABLES_NAME else self.state_files.get(name)
        return zlib.decompress(b64decode(encoded)) if encoded else None


class Replica(Stored):
    id: VmId
    owner: str
    """Id of the node that last began a round; only that node may delete the replica."""
    round: Round | None = None
    """The last complete round, with this node's pools."""
    folded: bool = True


class ReplicaIndex:
    def __init__(self, records: HostRecords) -> None:
        self._records = records
        self.by_vm: dict[str, Replica] = {}
        self.unreadable: list[UnreadableRecord] = []
        """No VM starts from these. The VM's next round replaces the record, with a full copy."""
        self.on_change: list[Callable[[str], None]] = []

    async def open(self) -> None:
        """Load the replica records. Raises DatabaseError."""
        replicas, self.unreadable = await load_records(self._records, KIND, Replica, "replica")
        self.by_vm.update((replica.id, replica) for replica in replicas)

    def rounds(self) -> list[Round]:
        """Return the last complete round of each replica."""
        return [one.round for one in self.by_vm.values() if one.round is not None]

    def notify_changed(self, vm_id: VmId) -> None:
        for callback in self.on_change:
            callback(vm_id)

    def vm_ids(self) -> Iterable[str]:
        return self.by_vm.keys()

    def needs(self, vm_id: VmId) -> tuple[str, set[str]]:
        """Return the VM's name and the content references of the images that its replica needs."""
        replica = self.by_vm.get(vm_id)
        if replica is None or replica.round is None:
            return "", set()
        return replica.round.machine.name, set(map(content_reference, replica.round.images))

    def users(self, image: Image) -> list[str]:
        """Return the names of the replicas that need *image*."""
        return [
            f"the replica of {one.machine.name}"
            for one in self.rounds()
            if content_reference(image) in map(content_reference, one.images)
        ]
