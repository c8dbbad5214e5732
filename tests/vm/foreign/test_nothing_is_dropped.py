"""Every element of a descriptor is carried over, listed as lost, or on the list of meaningless ones.

Each element of each sample is changed, removed and given a new child in turn. The VM or the list of
losses must then differ. The last tests plant faults in the readers, which this check must find.
"""

import random
import re
import string

import pytest

from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign import descriptor as reading
from novacron.vm.foreign import libvirt, ovf, ovf_disks
from novacron.vm.foreign.descriptor import parse_descriptor, read_elements
from novacron.vm.foreign.elements import Element
from tests.sampling import share
from tests.vm.foreign.samples import descriptor

SEEDS = share(range(10), 10)
REDUNDANT = {
    "libvirt.xml": r"@arch=x86_64|cpu/@(check|migratable)=.*|@device=disk|@bus=virtio",
    "ovirt.ovf": r"@volume-format=COW|@boot=false|Units=MegaBytes",
    "proxmox.conf": r"bios=seabios",
    "vcloud.ovf": r"Item=",  # the SATA controller
    "virtualbox.ovf": r"Units=MegaBytes|Item=|Order=|@device=HardDisk|@type=82540EM",
    "vsphere.ovf": r"BootOrderSection/(@type=.*|@instanceId=6)",
    "workstation.vmx": r"deviceType=scsi-hardDisk",
}
"""Elements that state a default or repeat another. Removing one has no effect; changing it has."""
PARTLY_READ = (
    r"@machine=.*|Disk/@format=.*|SubType=(vmware.sata.ahci|AHCI)"  # A word in them decides.
    r"|disk/boot/@order=.|Item/BootOrder=0"  # Only their order counts.
    r"|Item/ResourceSubType=E1000 in virtualbox.ovf"  # Its own section overrules it.
)
OPPOSITES = {"true": "false", "false": "true", "yes": "no", "no": "yes", "1": "0"}


def walk(element):
    for child in element:
        yield child
        yield from walk(child)


def lineage(element):
    return [] if element.parent is None else [*lineage(element.parent), element]


def outcome(root):
    try:
        return read_elements(root)
    except VmInvalidError as error:
        return error.why


def edits_of(element, draw):
    """Yield what each edit is called, and the new value: None for a removal."""
    word = "".join(draw.choices(string.ascii_lowercase, k=6))
    yield "removing", None
    yield "adding to", word
    if element.value.lower() in OPPOSITES:
        yield "changing", OPPOSITES[element.value.lower()]
    elif element.value.isdigit():
        yield "changing", str(int(element.value) + 5)
    yield "changing", element.value + word


def apply(edit, element, value):
    if edit == "removing":
        element.parent.children[element.name.lower()].remove(element)
        element.parent.children = {key: one for key, one in element.parent.children.items() if one}
    elif edit == "adding to":
        element.add(value, "1")
    else:
        element.value = value


def holds_nothing_of_meaning(element):
    if element.is_meaningless():
        return True
    is_blank = element.has_meaningless_value() or (element.children and not element.value)
    return is_blank and all(map(holds_nothing_of_meaning, element))


def may_have_no_effect(edit, element, stated, name):
    *parents, _ = lineage(element)
    if any(one.is_meaningless() for one in lineage(element)) or any(one.is_lost for one in parents):
        return True
    if edit != "adding to" and re.search(f"({PARTLY_READ})( in .*)?$", f"{stated} in {name}"):
        return True
    if edit == "removing":
        return holds_nothing_of_meaning(element) or re.search(f"({REDUNDANT[name]})$", stated)
    return element.is_lost


def unnoticed_edits(name, seed=0, only="", text=None):
    """Yield each edit that has no effect, though its element is neither listed nor meaningless."""
    text, draw = text or descriptor(name), random.Random(seed)
    original = parse_descriptor(text)
    expected = read_elements(original)
    for number, element in enumerate(walk(original)):
        stated = "/".join(one.name for one in lineage(element)) + f"={element.value}"
        for edit, value in edits_of(element, draw):
            if only not in stated or may_have_no_effect(edit, element, stated, name):
                continue
            root = parse_descriptor(text)
            edited = [*walk(root)][number]
            apply(edit, edited, value)
            is_noticed = outcome(root) != expected
            if not (is_noticed or (edit == "changing" and edited.has_meaningless_value())):
                yield f"{edit} {stated}"


def effects_of_shuffling(name, seed=0):
    """Yield the VM if it differs when the same elements come in another order."""
    expected, draw = read_elements(parse_descriptor(descriptor(name))), random.Random(seed)
    # These have no other order than that of the file.
    ordered = {"bootordersection", "item" if name == "virtualbox.ovf" else ""}
    for _ in range(6):
        root = parse_descriptor(descriptor(name))
        for element in [root, *walk(root)]:
            named = draw.sample([*element.children.items()], len(element.children))
            element.children = {
                key: one if key in ordered else draw.sample(one, len(one)) for key, one in named
            }
        if (vm := read_elements(root))._replace(omitted=()) != expected._replace(omitted=()):
            yield vm


@pytest.mark.parametrize("name", REDUNDANT)
@pytest.mark.parametrize("seed", SEEDS)
def test_every_edit_of_an_element_changes_the_vm_or_its_losses(name, seed):
    assert [*unnoticed_edits(name, seed)] == []


@pytest.mark.parametrize("name", REDUNDANT)
@pytest.mark.parametrize("seed", SEEDS)
def test_devices_follow_their_addresses_and_not_the_order_of_the_file(name, seed):
    assert [*effects_of_shuffling(name, seed)] == []


@pytest.mark.parametrize("name", REDUNDANT)
def test_a_setting_that_no_reader_knows_is_listed(name):
    root = parse_descriptor(descriptor(name))
    root.add("novelty")
    assert any("novelty" in one for one in read_elements(root).omitted)


@pytest.mark.parametrize("name", REDUNDANT)
def test_every_word_of_a_descriptor_becomes_part_of_an_element(name):
    root = parse_descriptor(descriptor(name))
    parsed = " ".join(f"{one.name} {one.value}" for one in [root, *walk(root)]).lower()
    syntax = r"""(?m)^#.*|^\[[^$]*|<\?.*|xmlns\S*|(?<=[< /])\w+:(?=\w)|\|\w\w|\.encoding"""
    pairs = {"extraconfig", "extradataitem", "key", "value"}
    words = set(re.findall(r"\w+", re.sub(syntax, " ", descriptor(name)).lower()))
    assert words - pairs <= set(re.findall(r"\w+", parsed))


def ignoring(path):
    """Plant a reader that takes the element at *path*, and then does nothing with it."""
    text = Element.text
    return Element, "text", lambda self, at="": text(self, at) * (at != path)


def without_boot_order(dialect):
    read = reading.READERS[dialect]
    faulty = {dialect: lambda root: read(root)._replace(boot_order=())}
    return reading, "READERS", reading.READERS | faulty


def clock_in_utc(clock):
    return clock.text("@offset") and clock.text("@timezone") and "utc"


@pytest.mark.parametrize(
    ("name", "fault", "element"),
    [
        ("proxmox.conf", without_boot_order("proxmox"), "boot/order"),
        ("libvirt.xml", without_boot_order("domain"), "interface/boot"),
        ("vsphere.ovf", without_boot_order("Envelope"), "BootOrderSection"),
        ("virtualbox.ovf", without_boot_order("Envelope"), "Boot/Order"),
        ("workstation.vmx", without_boot_order("vmx"), "bios/bootOrder"),
        ("ovirt.ovf", ignoring("BiosType"), "BiosType"),
        ("ovirt.ovf", ignoring("MACAddress"), "MACAddress"),
        ("ovirt.ovf", ignoring("@boot"), "@boot"),
        ("libvirt.xml", (libvirt, "_read_clock", clock_in_utc), "@timezone"),
        ("libvirt.xml", ignoring("loader/@secure"), "@secure"),
        ("vcloud.ovf", (Element, "_unread", lambda self: iter(())), "GuestCustomization"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_check_finds_a_setting_that_a_reader_drops(monkeypatch, name, fault, element):
    monkeypatch.setattr(*fault)
    assert next(unnoticed_edits(name, only=element), None)


def test_the_check_finds_an_unknown_value_that_passes_for_the_default(monkeypatch):
    monkeypatch.setattr(Element, "reject", lambda *_: None)
    text = descriptor("proxmox.conf").replace("ovmf", "seabios")
    assert "changing bios=seabios" in unnoticed_edits("proxmox.conf", only="bios", text=text)


@pytest.mark.parametrize(("name", "module"), [("vcloud.ovf", ovf), ("vsphere.ovf", ovf_disks)])
def test_the_check_finds_devices_that_are_taken_in_the_order_of_the_file(monkeypatch, name, module):
    monkeypatch.setattr(module, "address_order", lambda _: ())
    assert next(effects_of_shuffling(name), None)
