"""Publishes which images each VM, replica and trash folder of this node uses.

The records stand in for a node that is down. A VM's record is stored under its id, so the node that
takes it over replaces it. A change to one VM costs at most one write.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol

from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host.inventory import Inventory, images_of
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.storage.images.locator import ImageLocator
from novacron.orchestration.storage.images.records import IMAGE_USES, ImageUse
from novacron.orchestration.vms.trash.entries import trash_entries_of_folder
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.tasks.events import Events
from novacron.units import VmId
from novacron.vm.storage.images.names import content_reference

VM: Final = "vm"
TRASH: Final = "trash"
REPLICA: Final = "replica"
TRASH_USER: Final = "the trash entry "
REPLICA_USER: Final = "the replica of "
_ID: Final = re.compile(r'"(?:image|kernel|initrd)": "([0-9a-f-]{36})"')


class ReplicaImages(Protocol):
    on_change: list[Callable[[str], None]]

    def vm_ids(self) -> Iterable[str]:
        """Return the ids of the VMs that have a replica here."""

    def needs(self, vm_id: VmId) -> tuple[str, set[str]]:
        """Return the VM's name, and the content references of the images that its replica needs."""


class ImageUses:
    def __init__(
        self,
        inventory: Inventory,
        trash: TrashStore,
        replicas: ReplicaImages,
        locator: ImageLocator,
        events: Events,
    ) -> None:
        self._inventory = inventory
        self._trash = trash
        self._replicas = replicas
        self._locator = locator
        self._published: dict[str, ImageUse] = {}
        self.controller = Controller(
            "publish the uses of images",
            self._reconcile,
            keys=self._all_record_keys,
            watches=[
                locator.cluster.watch(IMAGE_USES, self._key_if_deleted),
                watch_events(events, "vm", lambda event: self._key_if_changed(VM, event.subject)),
            ],
            after=locator.cluster.wait_started,
        )
        trash.on_change.append(partial(self._on_change, TRASH))
        replicas.on_change.append(partial(self._on_change, REPLICA))

    def all_uses(self) -> dict[str, ImageUse]:
        """Return all image uses by key: this node's current ones, and others' as published."""
        own, members = self._locator.own.id, self._locator.members()
        others = {
            key: use
            for key, use in self._locator.cluster.view(IMAGE_USES).items()
            if use.node != own and use.node in members
        }
        return others | {
            key: use for key in self._local_record_keys() if (use := self._build_use_record(key))
        }

    def recoverable(self) -> list[ImageUse]:
        """Return the image uses of VMs that no node hosts, but ``vm recover`` can restore."""
        members = self._locator.members()
        return self._uses_from_vm_catalog(
            lambda record: record.missing or record.node not in members
        )

    def of_unreachable(self, nodes: set[str]) -> list[ImageUse]:
        """Return the image uses of the VMs on unreachable *nodes* that another node can take over.

        Use records may be missing: a migration's destination deletes its own if the source dies.
        """
        return self._uses_from_vm_catalog(
            lambda record: record.node in nodes and not record.missing
        )

    def _uses_from_vm_catalog(self, matches: Callable[[VmRecord], bool]) -> list[ImageUse]:
        found = []
        for record in self._locator.cluster.view(VMS).values():
            if matches(record) and not record.obstacle:
                # Search the text, which also works for the spec of a later release.
                images = tuple(_ID.findall(json.dumps(record.spec)))
                found.append(
                    ImageUse(
                        user=record.name,
                        node=record.node,
                        node_name=record.node_name,
                        images=images,
                    )
                )
        return found

    def _local_record_keys(self) -> list[str]:
        return [
            *(self._record_key(VM, id) for id in self._inventory.vms),
            *(self._record_key(TRASH, id) for id in self._trash.folders),
            *(self._record_key(REPLICA, id) for id in self._replicas.vm_ids()),
        ]

    def _record_key(self, kind: str, id: str) -> str:
        """Return the cluster state key for the images a VM, trash folder or replica uses."""
        return f"{kind}/{id}" if kind == VM else f"{kind}/{id}/{self._locator.own.id}"

    def _build_use_record(self, key: str) -> ImageUse | None:
        kind, id, *_ = key.split("/")
        user, ids = "", set[str | None]()
        if kind == VM and (vm := self._inventory.vms.get(VmId(id))):
            user, ids = vm.name, images_of(vm)
        elif kind == TRASH and (folder := self._trash.folders.get(id)) and folder.vm:
            entries = ", ".join(entry.id[:8] for entry in trash_entries_of_folder(folder))
            user, ids = f"{TRASH_USER}{entries} of {folder.vm.name}", images_of(folder.vm)
        elif kind == REPLICA:
            name, contents = self._replicas.needs(VmId(id))
            user = REPLICA_USER + name
            ids = {
                one.id
                for one in self._inventory.images.values()
                if content_reference(one) in contents
            }
        if not (images := tuple(sorted(filter(None, ids)))):
            return None
        own = self._locator.own
        return ImageUse(user=user, node=own.id, node_name=own.name, images=images)

    def _all_record_keys(self) -> set[str]:
        view, own = self._locator.cluster.view(IMAGE_USES), self._locator.own.id
        published = (key for key, use in view.items() if use.node == own)
        return {*self._local_record_keys(), *self._published, *published}

    def _on_change(self, kind: str, id: str) -> None:
        if self.controller.is_active:
            self.controller.enqueue(*self._key_if_changed(kind, id))

    def _key_if_changed(self, kind: str, id: str) -> list[str]:
        # Not compared with the view: both ends of a migration would overwrite each other's record.
        key = self._record_key(kind, id)
        return [key] if self._build_use_record(key) != self._published.get(key) else []

    def _key_if_deleted(self, key: str) -> list[str]:
        # The other end of a migration or fail-over overwrote this node's record, then deleted it.
        deleted = key in self._published and key not in self._locator.cluster.view(IMAGE_USES)
        return [key] if deleted else []

    async def _reconcile(self, key: str) -> None:
        """Publish which images a VM, trash folder or replica uses, or withdraw that."""
        cluster, use = self._locator.cluster, self._build_use_record(key)
        # A publication that is pending must be replaced, even if the view agrees with *use*.
        unchanged = self._published.get(key) in (None, use)
        if use is None:
            self._published.pop(key, None)
        else:
            self._published[key] = use
        if not unchanged or cluster.view(IMAGE_USES).get(key) != use:
            cluster.publish(IMAGE_USES, key, partial(self._choose_record_to_store, use))

    def _choose_record_to_store(
        self, use: ImageUse | None, old: ImageUse | None
    ) -> ImageUse | None:
        """Return the image use to publish; never delete a record that another node wrote."""
        foreign = old is not None and old.node != self._locator.own.id
        return old if use is None and foreign else use
