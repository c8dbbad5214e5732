"""Guests of the cluster's fault model on installed hosts. They boot at once, and obey the power button."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

from tests.host.hosts import DATA, Host, Site, wait_for
from tests.model.cluster.protection import check_writes
from tests.model.cluster.witness import Boot, Witness, stays


class Witnessed:
    def __init__(self, site: Site, hosts: list[Host], *vms: str) -> None:
        self._site, self._hosts = site, hosts
        self._ids = {vm: wait_for(lambda vm=vm: self._view(vm), vm)["id"] for vm in vms}
        self._witness = Witness({host.name: host.path(DATA) for host in hosts})
        wait_for(lambda: self._witness.boots().keys() >= {*self._ids.values()}, "the guests")

    def close(self) -> None:
        self._witness.close()

    def _view(self, vm: str) -> dict:
        done = self._hosts[0].attempt(f"sudo novacron vm show {vm} --json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def boots(self) -> dict[str, list[Boot]]:
        """By VM. Fails if one has had two writers, or has lost a write."""
        found = self._witness.boots()
        for vm, id in self._ids.items():
            check_writes(vm, found[id])
        return {vm: found[id] for vm, id in self._ids.items()}

    def starts(self) -> dict[str, list[str]]:
        """By VM, the host of each of its starts."""
        return {vm: [one.first_host for one in boots] for vm, boots in self.boots().items()}

    def places(self) -> dict[str, str]:
        return {vm: boots[-1].host for vm, boots in self.boots().items()}

    def stays(self) -> dict[str, list[str]]:
        """By VM, a host for each of its starts and migrations."""
        return {vm: stays(boots) for vm, boots in self.boots().items()}

    def wait_for_writes(self, count: int) -> None:
        """Until every guest has written that many more numbers."""
        goals = {vm: boots[-1].number + count for vm, boots in self.boots().items()}
        wait_for(
            lambda: all(boots[-1].number >= goals[vm] for vm, boots in self.boots().items()),
            f"{count} more writes",
        )

    def wait_until_protected(self) -> None:
        """Until every guest writes, and would fail over."""
        self._site.wait_for_voters()
        for vm in self._ids:

            def is_protected(vm: str = vm) -> bool:
                view = self._view(vm)
                return view.get("state") == "running" and not view["exposed"]

            wait_for(is_protected, f"{vm} to be protected")
            number = self.boots()[vm][-1].number
            wait_for(lambda vm=vm, number=number: self.boots()[vm][-1].number > number, vm)

    @contextmanager
    def shut_down_and_started_once(self) -> Iterator[None]:
        """In the block every guest must shut down cleanly, and then start where it was."""
        starts, places, before = self.starts(), self.places(), self.boots()
        yield
        self.wait_until_protected()
        assert [vm for vm, boots in before.items() if not boots[-1].shut_down] == []
        assert self.starts() == {vm: [*starts[vm], places[vm]] for vm in starts}
