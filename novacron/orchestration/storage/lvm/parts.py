"""What the commands on LVM pools share."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from novacron.orchestration.storage.lvm.adoption import Adoption
from novacron.orchestration.storage.lvm.sightings import Sightings
from novacron.record import Record
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools

if TYPE_CHECKING:
    from novacron.orchestration.storage.lvm.fencing import SanFencing
    from novacron.orchestration.storage.lvm.former_cluster import FormerCluster
    from novacron.orchestration.storage.lvm.metadata_copies import MetadataCopies


class Parts(Record):
    saved: SavedLvmPools
    sightings: Sightings
    adoption: Adoption
    fencing: SanFencing
    copies: MetadataCopies
    former_cluster: FormerCluster
    lock: trio.Lock  # held while this node adds, restores or removes a pool
