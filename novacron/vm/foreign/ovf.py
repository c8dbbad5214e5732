"""Reads OVF 1 and 2 descriptors, with the extensions of VMware, VirtualBox and oVirt."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from novacron.vm.foreign import meaningless, nic_places, ovirt, scheduling, virtualbox, vmx
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import BootDevice, ForeignNic, ForeignVm, address_order, import_error
from novacron.vm.foreign.ovf_disks import read_drives, read_subtype, title_of, unit_bytes
from novacron.vm.foreign.uuids import read_vmware_uuid

# CIM resource types.
CPU, MEMORY, NIC = "3", "4", "10"
ITEMS = ("Item", "StorageItem", "EthernetPortItem")
MAX_ITEMS = 256
MAX_NAMED_PROPERTIES = 6


def read_ovf(envelope: Element) -> ForeignVm:
    system = _only_system(envelope.known_as(meaningless.OVF_ENVELOPE))
    hardware, machine = system.one("VirtualHardwareSection"), system.one("Machine")
    if not hardware:
        raise import_error("the OVF has no VirtualHardwareSection")
    option = _default_option(envelope)
    items = _items_of_option(hardware, option)
    properties = _read_texts(system, option)
    cpu, memory = (_size_item(items, kind) for kind in (CPU, MEMORY))
    if not memory:
        raise import_error("the OVF states no memory size")
    drives = read_drives(envelope, items, properties)
    nics = _read_nics(system, [one for one in items if one.peek("ResourceType") == NIC])
    tpms = [one for one in items if one.peek("ResourceSubType") == "vmware.vtpm"]
    tpms += [one for one in items if one.peek("Type") == "tpm"]
    for tpm in tpms:
        tpm.known_as(meaningless.OVF_TPM, "the TPM")
    devices: dict[Element, BootDevice] = {**{one.item: one.disk for one in drives}, **nics}
    for item in items:
        if item.peek("Config/enable3DSupport") == "true":
            item.note("the 3D acceleration of the screen")
        if not item.is_known() and not item.is_meaningless():
            item.lose(f"device {title_of(item)}")
    settings = hardware.one("Config").known_as(meaningless.OVF_SETTINGS)
    by_settings = vmx.read_boot_order(
        settings,
        {one.address: one.disk for one in drives},
        {f"ethernet{number}": nic for number, nic in enumerate(nics.values())},
    )
    vm = ForeignVm(
        name=system.text("Name") or system.text("@id"),
        cpus=cpu.count("VirtualQuantity", "the number of vCPUs", "" if cpu else "1"),
        memory_bytes=memory.count("VirtualQuantity", "the memory size")
        * unit_bytes(memory.text("AllocationUnits") or "MB"),
        q35=True,
        uefi=vmx.is_uefi(settings),
        secure_boot=vmx.has_secure_boot(settings),
        tpm=bool(tpms),
        windows=vmx.is_windows(
            system.peek("OperatingSystemSection/@osType")
            or machine.peek("@OSType")
            or system.peek("OperatingSystemSection/Description")
        ),
        disks=tuple(one.disk for one in drives),
        nics=tuple(nics.values()),
        boot_order=(*_read_boot_order(system, devices), *by_settings),
        clock=vmx.read_clock(settings),
        vmgenid=vmx.has_generation_id(settings),
    )
    uuid = settings.one("uuid/bios") or settings.one("uuid")
    version = hardware.peek("System/VirtualSystemType")
    vm = vm._replace(uuid=read_vmware_uuid(uuid, version, windows=vm.windows))
    vm = scheduling.of_ovf(vm, settings, cpu.one("Weight"), is_vmware="vmx" in version)
    vm = ovirt.with_settings(vm, system, [one.disk for one in drives if one.is_bootable])
    return virtualbox.with_machine(vm, machine) if machine else vm


def _only_system(envelope: Element) -> Element:
    systems, containers = [], [envelope]
    for container in containers:
        systems += container.look("VirtualSystem")
        containers += container.look("VirtualSystemCollection")
        container.known_as(meaningless.OVF_ENVELOPE)
    if not systems and (envelope.look("Content") or envelope.peek("@version").startswith("0.")):
        raise import_error(
            "the file has the layout of OVF 0.9, and only OVF 1 and 2 can be read",
            "convert it with VMware's ovftool; in oVirt, use Export as OVA",
        )
    if len(systems) != 1:
        raise import_error(f"the OVF describes {len(systems)} VMs", "export one VM at a time")
    return systems[0].known_as(meaningless.OVF_SYSTEM)


def _default_option(envelope: Element) -> str:
    """Return the default deployment option, such as "small"."""
    options = envelope.look("DeploymentOptionSection/Configuration")
    options.sort(key=lambda one: one.peek("@default") not in ("true", "1"))
    chosen = options[0].text("@id")[:200] if options else ""
    if len(options) > 1:
        envelope.note(_other_options(chosen))
    return chosen


def _other_options(chosen: str) -> str:
    return f"deployment options other than {chosen[:80] or 'the default'}"


def _applies(element: Element, option: str) -> bool:
    return not (named := element.peek("@configuration").split()) or option.lower() in named


def _items_of_option(hardware: Element, option: str) -> list[Element]:
    items: dict[object, Element] = {}
    listed = [item for name in ITEMS for item in hardware.look(name)]
    # An item for some options overrides the values that all options share.
    for item in sorted(listed, key=lambda one: bool(one.look("@configuration"))):
        id = item.peek("InstanceID")
        if not _applies(item, option):
            item.lose(_other_options(option))
        elif item.peek("@bound") in ("min", "max"):
            continue
        elif item.look("@configuration") and id and id in items:
            items[id].override_with(item)
        else:
            items[item if id in items else id] = item
    if len(items) > MAX_ITEMS:
        raise import_error(f"the OVF lists more than {MAX_ITEMS} devices")
    return [*items.values()]


def _size_item(items: Sequence[Element], kind: str) -> Element:
    item = next((one for one in items if one.peek("ResourceType") == kind), Element(""))
    item.known_as(meaningless.OVF_SIZE, "the vCPUs" if kind == CPU else "the memory")
    item.text("ResourceType")
    return item


def _read_texts(system: Element, option: str) -> dict[str, str]:
    """List the texts and properties around the VM, and return the properties' default values."""
    properties: dict[Element, str] = {}
    owner: Element | None = system
    while owner is not None:
        for licence in owner.look("EulaSection"):
            licence.lose("the licence agreement; read it in the OVF")
        if owner.peek("AnnotationSection/Annotation"):
            note = "the annotation, which may name the initial login; read it in the OVF"
            owner.one("AnnotationSection").lose(note)
        for product in owner.look("ProductSection"):
            prefix, suffix = product.text("@class"), product.text("@instance")
            for one in product.look("Property"):
                properties[one] = ".".join(filter(None, (prefix, one.text("@key"), suffix)))[:200]
        owner = owner.parent
    names = [*properties.values()]
    if len(names) > MAX_NAMED_PROPERTIES:
        names[MAX_NAMED_PROPERTIES:] = [f"and {len(names) - MAX_NAMED_PROPERTIES} more"]
    defaults = {}
    for one, key in reversed(properties.items()):
        one.lose(f"OVF properties, which the guest will not receive: {', '.join(names)}")
        values = [value for value in one.look("Value") if _applies(value, option)]
        defaults[key] = defaults[one.text("@key")] = (values or [one])[0].peek("@value")
    return defaults


def _read_nics(system: Element, items: list[Element]) -> dict[Element, ForeignNic]:
    def position(item: Element) -> tuple[object, ...]:
        parts = [item.peek("AddressOnParent"), *ovirt.address_parts(item), item.peek("Name")]
        return address_order(parts)

    adapters = iter(virtualbox.enabled_adapters(system.one("Machine")))
    connections = {
        one.peek("NetworkConnectionIndex"): one
        for one in system.look("NetworkConnectionSection/NetworkConnection")
    }
    nics = {}
    for number, item in enumerate(sorted(items, key=position), 1):
        item.known_as(meaningless.OVF_NIC, label := f"NIC {number}").text("ResourceType")
        subtype = read_subtype(item)
        # oVirt has the NIC's PCI address in Address, and vCloud Director repeats the MAC.
        address = "" if item.peek("Address").startswith("{") else item.text("Address")
        repeated = connections.get(item.peek("AddressOnParent"), Element("")).text("MACAddress")
        mac = item.text("MACAddress") or address or repeated
        nic = ForeignNic(
            label, ovirt.ADAPTERS.get(subtype, subtype) or "e1000e", mac, item.text("Connection")
        )
        nics[item] = virtualbox.with_adapter(nic, next(adapters, Element("")))
    return nic_places.of_ovf(nics, system)


def _read_boot_order(
    system: Element, devices: Mapping[Element, BootDevice]
) -> Iterator[BootDevice]:
    by_id = {item.peek("InstanceID"): device for item, device in devices.items()}
    kinds: dict[str, BootDevice | None] = {"disk": "disk", "net": "network", "ethernet": "network"}
    for section in system.look("BootOrderSection"):
        if not section.is_meaningless():
            kind, id = section.choice("@type", kinds, None), section.text("@instanceId").lower()
            if id and id not in by_id:
                section.one("@instanceId").reject()
            if device := (id and by_id.get(id)) or kind:
                yield device
    # oVirt numbers the devices, and writes 0 for those that do not boot.
    ranked = [item for item in devices if item.peek("BootOrder") not in ("", "0")]
    ranked.sort(key=lambda item: item.count("BootOrder", "BootOrder"))
    yield from (devices[item] for item in ranked)
