"""What every feature builds on: this host's records, tasks, pools and running VMs.

Begin with ``power.py``, which starts and stops every VM, ``admission.py``, which decides whether
one may be here, or ``run_state.py``, which has its states. Nothing here imports a feature: a call
that has to go up to one is declared in ``hooks.py``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.record import Record

if TYPE_CHECKING:
    from novacron.database.host_records import HostRecords
    from novacron.orchestration.host.admission import VmAdmission
    from novacron.orchestration.host.inventory import Inventory
    from novacron.orchestration.host.power import VmPower
    from novacron.tasks.events import Events
    from novacron.tasks.queue import Tasks
    from novacron.vm.hypervisor import Hypervisor
    from novacron.vm.storage.pools import Pools


class Host(Record):
    """The eight objects that nearly every feature needs. It holds no feature, and never grows."""

    records: HostRecords
    events: Events
    inventory: Inventory
    tasks: Tasks
    pools: Pools
    hypervisor: Hypervisor
    admission: VmAdmission
    power: VmPower
