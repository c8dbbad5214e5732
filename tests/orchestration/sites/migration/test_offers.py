"""What is left of a partner's offer."""

from __future__ import annotations

import pytest

from novacron.files.stored import new_id
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.sites.migration import offers
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import BackupChain, Disk, Image, Nic, Snapshot, Taken, Vm

ID = new_id()
DISK = Disk(name="root", file=f"machines/{ID}/root.qcow2", size_bytes=MIB, slot=10)
NIC = Nic(mac="52:54:00:00:00:01", kind="private", network="lan", ipv4="10.0.0.5", mtu=1400)


def image(name, kind="boot", **more):
    sizes = {"size_bytes": 1, "file_bytes": 1, "sha256": "a" * 64}
    return Image(name=name, kind=kind, file="file", format="raw", **sizes | more)


def offer(images=(), **settings):
    fields = {"id": ID, "name": "shop_web", "memory_bytes": 64 * MIB, "generation": 1}
    vm = Vm(**fields | settings)
    return Offer(move=new_id(), machine=vm, next=vm.hardware(), images=images)


def mapped(theirs, images=()):
    local = offers.local_offer(theirs, offers.checked_vm(theirs), {"local": "local"}, {}, "")
    return offers.ProjectMapping(local, images, ())


def test_the_partner_names_no_file_and_no_status():
    backup = BackupChain(target="t", backup="b", files={})
    iso = image("iso", "iso")
    disks = (
        DISK.model_copy(update={"format": "raw", "restoring": backup}),
        Disk(name="cdrom", kind="cdrom", file="../other", image=iso.id, size_bytes=1, slot=1),
    )
    status = {
        "snapshots": (Snapshot(name="s", disks={}),),
        "taken": Taken(node="", node_name="", at=1),
    }
    vm = mapped(offer((iso,), disks=disks, **status)).local_vm()
    assert (vm.disks[0].format, vm.disks[0].restoring) == ("qcow2", None)
    assert all(disk.file.startswith(f"machines/{ID}") for disk in vm.disks)
    assert (vm.snapshots, vm.last_takeover()) == ((), None)
    with pytest.raises(VmConflictError, match="has not arrived"):
        offers.check_images_arrived(vm, {})


def test_only_the_images_of_the_project_are_found():
    foreign, own = image("blog_kernel"), image("shop_kernel")
    theirs = offer((foreign,), kernel=foreign.id)
    assert mapped(theirs, [foreign, own]).local_vm().kernel == own.id
    mapping = mapped(theirs, [foreign])
    assert [one.name for one in mapping.missing_images()] == ["shop_kernel"]
    with pytest.raises(VmConflictError, match="has not arrived"):
        offers.check_images_arrived(mapping.local_vm(), {foreign.id: foreign})


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"name": "../web"}, "not a valid VM name"),
        ({"id": "abc"}, "no UUID"),
        ({"generation_id": "auto,id=x"}, "no UUID"),
        ({"generation": 2**60}, "generation"),
        ({"created_at": float("nan")}, "created_at"),
        ({"created_at": 1e300}, "created_at"),
        ({"kernel": new_id()}, "lacks the image"),
        ({"images": (image("kernel", sha256="sums.txt"),)}, "checksum"),
        ({"images": (image("kernel", file_bytes=2**40),)}, "larger than 128 GiB"),
        ({"disks": (DISK, DISK)}, "repeated"),
        ({"disks": (DISK.model_copy(update={"size_bytes": 2**60}),)}, "size"),
    ],
)
def test_an_invalid_offer_is_refused(settings, why):
    with pytest.raises(VmInvalidError, match=why):
        offers.checked_vm(offer(**settings))


@pytest.mark.parametrize(
    ("change", "why"),
    [({"ipv4": None}, "lose its address"), ({"kind": "user"}, "to user"), ({"mtu": 1500}, "MTU")],
)
def test_a_running_guest_keeps_its_nic(change, why):
    theirs = offer(nics=(NIC,)).machine
    offers.check_guest_unchanged(
        theirs, offer(nics=(NIC.model_copy(update={"network": "b"}),)).machine
    )
    with pytest.raises(VmConflictError, match=why):
        offers.check_guest_unchanged(theirs, offer(nics=(NIC.model_copy(update=change),)).machine)


@pytest.mark.parametrize(
    ("model", "is_kept"),
    [
        ("Westmere,+avx,+avx512f", True),
        ("Westmere,+avx,+vmx", False),
        ("host,+avx", False),
        ("Westmere" + ",+avx" * 100, False),
    ],
)
def test_a_guest_with_fewer_cpu_flags_keeps_its_stored_ones_but_gains_no_others(model, is_kept):
    theirs = offer(cpu_model="Westmere,+avx", cpu_flags="smep")
    stored = theirs.machine.hardware().model_copy(
        update={"cpu_model": model, "cpu_flags": "adx,smep"}
    )
    mapping = mapped(theirs.model_copy(update={"next": stored}))
    running = mapping.local_vm()
    assert (running.cpu_model, running.cpu_flags) == ("Westmere,+avx", "smep")
    found, expected = mapping.next_hardware(running), stored if is_kept else running
    assert (found.cpu_model, found.cpu_flags) == (expected.cpu_model, expected.cpu_flags)
