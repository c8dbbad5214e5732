"""Seals the password of a new Windows guest, and opens it for each QEMU that may need it."""

from __future__ import annotations

import logging
from typing import Final

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.vm.cloud_init.seed import has_config_drive, seed_image
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import SeedPassword, Vm

log = logging.getLogger("novacron.vm")

_CONTEXT: Final = "a VM's Windows password"
"""The same for all VMs, because it is sealed before the VM has an id. No request, archive, backup
or paired site can bring a sealed one, so none can have another VM's opened."""


class SeedPasswords:
    def __init__(self, cluster: ClusterRecords) -> None:
        self._cluster = cluster

    async def seal(self, password: str | None) -> SeedPassword | None:
        """Return the record of *password*, which any node can open. Raises NovaCronError."""
        if not password:
            return None
        return SeedPassword(sealed=await (await self._cluster.secrets()).seal(password, _CONTEXT))

    async def seed_for_launch(self, vm: Vm, *, incoming: bool) -> bytes:
        """Return the seed with the VM's password, which must stay in memory; empty without one.

        Raises VmUnavailableError: the first boot would lack it. No other start depends on the key.
        """
        if vm.password is None or not has_config_drive(vm):
            return b""
        try:
            password = await (await self._cluster.secrets()).open(vm.password.sealed, _CONTEXT)
        except NovaCronError as exc:
            if incoming or vm.password.ran_seconds:
                log.warning("VM starts without its password: %s", exc, extra={"vm": vm.name})
                return b""
            raise VmUnavailableError(
                f"cannot start {vm.name} with its password",
                why=str(exc),
                remedy=f"try again once other nodes are up, or give it up: novacron vm edit {vm.name} --forget-password",
            ) from exc
        return seed_image(vm, password)
