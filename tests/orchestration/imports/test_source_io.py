"""An import keeps the I/O settings of its source, or says which of them it has lost."""

import pytest

from novacron.orchestration.imports.source_io import Destination, with_source_io
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.spec import Disk, Nic, Vm

VM = Vm(name="db", memory_bytes=2**26, nics=(Nic(mac="52:54:00:00:00:01"),))
FIT = Destination(True, "", has_native_aio=True, why_no_io_thread=lambda disk: "not in Ceph")
OLDER = FIT._replace(is_supported=False)
CEPH = FIT._replace(why_no_io_thread=lambda disk: "")
RAMFS = FIT._replace(why_not_direct="no direct I/O", has_native_aio=False)
DOMAIN = """<domain><memory>65536</memory><devices>
<controller type='scsi' model='virtio-scsi'>{controller}</controller>
<disk>{disk}<source file='a.raw'/><target dev='sda' bus='{bus}'/></disk>
<interface><model type='virtio'/>{nic}</interface></devices></domain>"""


def imported(source, here):
    disks = tuple(Disk(name=one.label, file="", size_bytes=1, slot=10) for one in source.disks)
    return with_source_io(VM.model_copy(update={"disks": disks}), source, here)


def from_libvirt(here=FIT, bus="virtio", controller="", disk="", nic=""):
    source = read_descriptor(DOMAIN.format(bus=bus, controller=controller, disk=disk, nic=nic))
    vm, lost = imported(source, here)
    return vm, [*lost, *source.omitted]


@pytest.mark.parametrize(
    ("options", "here", "mode", "lost"),
    [
        ([""], FIT, "auto", []),
        ([""], OLDER, "cached", []),
        (["cache=none,aio=native,iothread=0"], FIT, "direct", []),
        (["cache=writeback,aio=threads"], FIT, "cached", []),
        (["cache=writeback"], OLDER, "cached", []),
        (["cache=none"], OLDER, "cached", ["cache=none of virtio0: a node or paired site"]),
        (["cache=none,aio=native"], RAMFS, "auto", ["cache=none of virtio0: no direct", "aio=nat"]),
        (["cache=directsync"], FIT, "direct", ["cache=directsync of virtio0: the guest must"]),
        (["cache=unsafe"], FIT, "cached", ["cache=unsafe of virtio0"]),
        (["cache=none", "cache=writeback"], FIT, "direct", ["cache=writeback of virtio1: all"]),
        (["aio=io_uring"], FIT, "auto", ["aio=io_uring of virtio0: the disk has aio=native"]),
        (["iothread=1"], FIT, "auto", ["the I/O thread of virtio0: not in Ceph"]),
    ],
)
def test_the_disks_of_proxmox(options, here, mode, lost):
    lines = (f"virtio{number}: local:{number}.raw,{one}" for number, one in enumerate(options))
    source = read_descriptor("\n".join(lines))
    vm, notes = imported(source, here)
    assert (vm.disk_cache, vm.io_threads, source.omitted) == (mode, False, ())
    assert [note[: len(start)] for note, start in zip(notes, lost, strict=True)] == lost


def test_the_disks_of_libvirt():
    vm, lost = from_libvirt(disk="<driver cache='none' io='native'/>")
    assert (vm.disk_cache, lost) == ("direct", [])
    for parts in (
        {"disk": "<driver iothread='2'/>"},
        {"disk": "<driver><iothreads><iothread id='1'/></iothreads></driver>"},
        {"bus": "scsi", "controller": "<driver iothread='1'/>"},
    ):
        [note] = from_libvirt(**parts)[1]
        assert note.startswith("the I/O thread of sda")
        vm, lost = from_libvirt(CEPH, **parts)
        assert (vm.io_threads, lost) == (True, [])
        assert not from_libvirt(CEPH._replace(is_supported=False), **parts)[0].io_threads


@pytest.mark.parametrize(
    ("size", "here", "stored", "is_lost"),
    [
        (256, FIT, 0, False),
        (512, FIT, 512, False),
        (256, OLDER, 0, False),
        (1024, OLDER, 0, True),
        (4096, FIT, 1024, True),
    ],
)
def test_the_receive_ring_of_libvirt(size, here, stored, is_lost):
    vm, lost = from_libvirt(here, nic=f"<driver name='vhost' rx_queue_size='{size}'/>")
    assert (vm.nics[0].receive_ring, [str(size) in one for one in lost]) == (
        stored,
        [True] * is_lost,
    )
