"""The course of one fault of a host: its beginning, the takeover, the repair, and the check."""

from __future__ import annotations

from functools import partial

from tests.lab.cluster.nodes import side_by_side
from tests.lab.nfs.guests import Guest
from tests.lab.nfs.hosts import Host, Hosts, wait_until
from tests.lab.nfs.server import SHARE


class Fault:
    """A fault of the *victim*, the host of a *guest*. It begins when this is created."""

    def __init__(self, hosts: Hosts, guest: Guest) -> None:
        if guest.wait_writing(*hosts.all) is hosts.c:
            guest.migrate(hosts.a)
        guest.wait_protected()
        self._hosts, self._guest, self.victim = hosts, guest, guest.host
        self.others = hosts.others(self.victim)
        self._file = guest.file()
        self._began = hosts.seconds()

    def note(self, event: str) -> None:
        print(f"       after {self._hosts.seconds() - self._began:.0f} s of the hosts, {event}")

    def cut(self, *networks: str, beside: Guest | None = None) -> None:
        """Unplug the victim with a write of each guest in flight that the server has not seen."""
        guests = [self._guest, beside] if beside else [self._guest]

        def all_wait() -> bool:
            before = [guest.latest(self.victim) for guest in guests]
            is_each_writing = self.victim.writes_in_flight() >= len(guests)
            return is_each_writing and before == [guest.latest(self.victim) for guest in guests]

        with self.victim.muted(SHARE):
            wait_until(all_wait, "a write to be in flight")
            self.victim.unplug(*networks)
        self._began = self._hosts.seconds()

    def wait_for_takeover(self) -> None:
        """Until another node has the VM, and either waits for the fence or lets the guest write."""

        def waits(host: Host) -> bool:
            # Not `vm show`, which the former host would answer only after a look at the pool.
            vms = [vm for vm in host.ask("vm list")["vms"] if vm["id"] == self._guest.id]
            return any("waiting for the locks" in vm["why"] for vm in vms)

        wait_until(
            lambda: self._guest.writer_among(*self.others) or any(map(waits, self.others)),
            f"another node to take {self._guest.name} over",
        )
        self.note(f"another node has taken {self._guest.name} over")

    def wait_for_successor(self) -> Host:
        name = self._guest.name
        heir = wait_until(lambda: self._guest.writer_among(*self.others), f"{name} to fail over")
        self.note(f"{name} writes on {heir.name}")
        return self._guest.wait_writing(heir)

    def migrate_and_end(self) -> None:
        """Migrate the guest to the third host before the victim is back."""
        migrate = partial(self._guest.migrate, *self._hosts.others(self.victim, self._guest.host))
        if self.victim.has_power:
            migrate()
        else:
            side_by_side(migrate, partial(self._hosts.start_kernel, self.victim))
        self.end()

    def end(self) -> None:
        """Repair the victim, and wait until it has nothing left to send."""
        self._hosts.repair()
        wait_until(lambda: not self.victim.qemus(self._guest.id), "the former QEMU to end")
        wait_until(lambda: not self.victim.writes_in_flight(), "the former host's writes to end")

    def assert_no_harm(self) -> None:
        self._guest.wait_writing(self._guest.host)
        damage = self._guest.damage()
        assert not damage, f"confirmed writes of {self._guest.name}: {damage}"
        assert self._guest.file() == self._file, "the disk was copied"

    def assert_fails_over_under_locks(self) -> None:
        """The fault lasts until the guest has restarted elsewhere, and has migrated from there."""
        heir = self.wait_for_successor()
        holders = self._guest.lock_holders()
        self.migrate_and_end()
        self.assert_no_harm()
        assert holders == {heir.name}, f"{heir.name} wrote while the locks were with {holders}"
