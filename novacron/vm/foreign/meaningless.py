"""The elements of descriptors that mean nothing here, and that an import therefore does not list.

They identify or label something, describe the former host, switch something off, or name a device
for which every VM has an equivalent. What a guest or its operator would miss does not belong here.

An entry is a path in lower case, in which ``*`` stands for any part of a name, ``N`` for a number,
``{a,b}`` for alternatives and a leading ``**/`` for any parents:

- ``path`` is the element with all that it contains;
- ``path=value`` is the element only with that value;
- ``path?child=value`` is the element with all that it contains, if its child has that value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cached_property

_NAME_SYNTAX = {"**/": "(?:.*/)?", "*": "[^/=]*", "N": "[0-9]+", "{": "(?:", ",": "|", "}": ")"}
_VALUE_SYNTAX = _NAME_SYNTAX | {"*": ".*"}
_MAX_VALUE_CHARACTERS = 300


class Meaningless:
    def __init__(self, *lists: str) -> None:
        self._entries = re.sub(r"#.*", "", "\n".join(lists)).split()

    def has(self, path: str, peek: Callable[[str], str]) -> bool:
        """Return whether the whole element is listed. *peek* returns the value of a child."""
        return bool(self._whole.fullmatch(path)) or any(
            paths.fullmatch(path) and values.fullmatch(peek(child))
            for paths, child, values in self._conditional
        )

    def has_value(self, path: str, value: str) -> bool:
        return bool(self._valued.fullmatch(f"{path}={value[:_MAX_VALUE_CHARACTERS].lower()}"))

    def leads_through(self, path: str) -> bool:
        return bool(self._parents.fullmatch(path))

    @cached_property
    def _whole(self) -> re.Pattern[str]:
        return _any_of(_translate(one) for one in self._entries if "=" not in one)

    @cached_property
    def _valued(self) -> re.Pattern[str]:
        pairs = (one.split("=") for one in self._entries if "=" in one and "?" not in one)
        return _any_of(
            f"{_translate(path)}={_translate(one, _VALUE_SYNTAX)}" for path, one in pairs
        )

    @cached_property
    def _conditional(self) -> list[tuple[re.Pattern[str], str, re.Pattern[str]]]:
        return [
            (_any_of([_translate(path)]), child, _any_of([_translate(value, _VALUE_SYNTAX)]))
            for path, child, value in (re.split("[?=]", one) for one in self._entries if "?" in one)
        ]

    @cached_property
    def _parents(self) -> re.Pattern[str]:
        paths = [re.split("[?=]", one)[0].split("/") for one in self._entries if one[:2] != "**"]
        parents = {"/".join(path[:end]) for path in paths for end in range(1, len(path))}
        return _any_of(map(_translate, parents))


def _translate(entry: str, syntax: dict[str, str] = _NAME_SYNTAX) -> str:
    return re.sub(r"\*\*/|.", lambda found: syntax.get(found[0], re.escape(found[0])), entry)


def _any_of(patterns: Iterable[str]) -> re.Pattern[str]:
    return re.compile("|".join(patterns) or "(?!)", re.DOTALL)


PROXMOX = Meaningless("""
    # Bookkeeping. The device of a VM generation ID is kept, but its value must change.
    meta digest parent lock vmgenid
    # Every VM has an equivalent, or has none and the setting is off.
    agent tablet hotplug keyboard rng0 serial0=socket vga={std,qxl*,virtio,vmware,cirrus}
    {acpi,kvm,reboot}=1
    {numa,onboot,protection,template,freeze,tdf,balloon,cpulimit,ciupgrade}=0
    # It matters only to SCSI disks.
    scsihw
    # Every disk releases what the guest discards, and a virtio disk has a queue for each vCPU.
    {ide,sata,scsi,virtio}N/{discard,detect_zeroes,queues,ssd}
    {ide,sata,scsi,virtio}N/{backup,replicate,snapshot}=1 {ide,sata,scsi,virtio}N/ro=0
    netN/queues netN/{firewall,link_down}=0
    # The volumes of the UEFI variables and the TPM, whose loss is listed.
    {efidisk0,tpmstate0}=* {efidisk0,tpmstate0}/{file,size,format,efitype,ms-cert}
    tpmstate0/version=v2.0
""")

LIBVIRT = Meaningless("""
    # Bookkeeping, and the former host's own affairs.
    @type @id genid resource seclabel metadata/libosinfo devices/emulator iothreads
    vcpu/@placement memory/@dumpcore **/alias
    # The balloon's size, and the limit for hot-plugged vCPUs.
    currentmemory maxmemory vcpu=*
    # Only the number of vCPUs is kept.
    cpu/topology
    # Every VM has an equivalent.
    features/{acpi,apic,pae,hyperv,smm,vmport,vmcoreinfo} clock/timer pm clock/@adjustment={0,reset}
    on_poweroff=destroy on_reboot=restart on_crash={destroy,restart}
    devices/{controller,input,graphics,video,memballoon,rng,panic}
    devices/{serial,console}?@type=pty devices/channel?target/@name=org.qemu.guest_agent.0
    # libvirt adds these by itself.
    devices/audio?@type={none,spice} devices/watchdog?@model=itco
    # CD-ROM and floppy drives are listed.
    os/bootmenu os/boot?@dev={cdrom,fd} os/smbios/@mode=emulate
    # The former host's firmware files. The loss of the UEFI variables is listed.
    os/loader=* os/loader/{@readonly,@format,@stateless} os/nvram
    devices/tpm/{@model,address} devices/tpm/backend/@type=emulator devices/tpm/backend/@version=2.0
""")
LIBVIRT_DISK = Meaningless("""
    # Where the former host kept the disk, and what every disk has.
    @type source auth alias backingstore
    driver/@{name,discard,detect_zeroes,queues}
    # Which I/O threads it had. That it had one is listed.
    driver/{@iothread,iothreads}
    # Only the order of addresses is kept.
    address
""")
LIBVIRT_NIC = Meaningless("""
    @type={network,bridge,direct,ethernet,user} target alias link/@state=up source/@portid source/@mode=bridge
    virtualport/@type=openvswitch virtualport/parameters/@interfaceid
    # The former host's backend and offloads.
    driver/{@name,@queues,@txmode,@ioeventfd,@event_idx,@iommu,@ats,@packed,host,guest}
    driver/@tx_queue_size=256
    # Only the order of addresses is kept.
    address
""")

_VMWARE = """
    # Bookkeeping of VMware's products.
    @encoding config/version virtualhw extendedconfigfile vc vm/{createdate,genid,genidx}
    uuid/{location,action} cleanshutdown softpoweroff migrate vmotion checkpoint replay monitor
    gui unity ulm vmxstats viv ftcpt log numa/autosize vmware {guestos,guestinfo}/detailed
    # The loss of UEFI variables and of the TPM's content is listed.
    nvram vtpm/{ekcsr,ekcrt}
    # VMware Tools.
    tools toolscripts toolsinstallmanager powertype poweropinfo isolation guest_rpc
    # Every VM has an equivalent.
    pcibridgeN vmciN vmci hpetN svga mks usb usb:N ehci ehci:N usb_xhci usb_xhci:N
    **/pcislotnumber cpuid/corespersocket bios/bootdelay
    # Hot-plugging, and shares of the former host that are at their defaults.
    {vcpu,mem}/hotadd {cpuhotadd,cpuhotremove,memoryhotadd}enabled
    sched/swap sched/cpu/units sched/cpu/affinity=all sched/*/{shares,latencysensitivity}=normal
    sched/*/{min,minsize}=0 sched/*/throughputcap=off
    {cpu,memory}allocation/shares?level=normal latencysensitivity/level=normal simultaneousthreads=1
    # Switched off.
    {nestedhv,vpmc,sev}enabled=false virtual{ich7m,smc}present=false {vhv,vpmc,vvtd}/enable=false
    flags/{vvtd,vbs}enabled=false
"""
VMX = Meaningless(
    _VMWARE,
    """
    *?present=false floppyN?clientdevice=true
    # Of the guest's OS, only whether it is Windows matters.
    guestos=*
    # A controller matters only to its disks.
    {ide,sata,scsi,nvme}N/{present,virtualdev,saswwid,subnqnuuid} scsiN/sharedbus=none
    {ide,sata,scsi,nvme}N:N/redo= {ide,sata,scsi,nvme}N:N/mode=persistent
    ethernetN/{addresstype,generatedaddressoffset,uptcompatibility,wakeonpcktrcv}
    ethernetN/{allowguestconnectioncontrol,linkstatepropagation,connectiontype,vnet}
    ethernetN/dvs/{switchid,portid,connectionid} ethernetN/opaquenetwork/type ethernetN/externalid
    ethernetN/shares=normal ethernetN/startconnected=true
    """,
)
OVF_SETTINGS = Meaningless(_VMWARE)

_OVF = "**/info **/@required **/@msgid"
_OVF_LABELS = """
    # The properties of a product are listed.
    annotationsection/annotation= productsection/{@class,@instance,category,icon}
    productsection/{product,vendor,version,fullversion,producturl,vendorurl,appurl}
"""
OVF_ENVELOPE = Meaningless(
    _OVF,
    _OVF_LABELS,
    """
    @version @lang @schemalocation @buildid strings
    # A NIC names its network itself.
    networksection networkconfigsection
    # The options other than the default are listed.
    deploymentoptionsection
    # A vApp around the only VM, and the storage policies of the former host.
    @id name startupsection leasesettingssection customizationsection storagegroupsection
    ipassignmentsection
    references/file/@size references/file?@href=*.nvram
    """,
)
OVF_DISK = Meaningless(
    _OVF,
    """
    @populatedsize @uuid @parentref=
    # oVirt
    @{size,actual_size,vm_snapshot_id,volume-type,disk-alias,disk-description,description}
    @{disk_storage_type,cinder_volume_type,pass-discard,wipe-after-delete,incremental-backup}
    @{shareable,read-only}=false @plugged=true
    """,
)
OVF_SYSTEM = Meaningless(
    _OVF,
    _OVF_LABELS,
    """
    @id storagesection installsection ipassignmentsection
    virtualhardwaresection/{@id,@transport,system}
    # Of the guest's OS, only whether it is Windows matters.
    operatingsystemsection
    # CD-ROM and floppy drives are listed.
    bootordersection?@type={cdrom,floppy}
    # The range of a value; controllers without a disk; USB, video and VMCI.
    virtualhardwaresection/*item?@bound={min,max}
    virtualhardwaresection/*item?resourcetype={5,6,20,23,24,32768}
    virtualhardwaresection/*item?resourcesubtype=vmware.vmci
    # vCloud Director
    guestcustomizationsection?enabled=false
    networkconnectionsection/{@href,@type,link,primarynetworkconnectionindex}
    networkconnectionsection/networkconnection?isconnected=true
    # oVirt: devices for which every VM has an equivalent,
    virtualhardwaresection/item?type={controller,balloon,rng,channel,console,video,graphics}
    # bookkeeping and the former cluster's own affairs,
    {creationdate,exportdate,generation,origin,vmtype,createdbyuserid,quota_id,cpuprofileid}
    {template,originaltemplate,instancetype,imagetype}{id,name} uselatestversion
    {cluster,customcompatibilityversion,clustercompatibilityversion,clustername,priority}
    {migrationsupport,migrationpolicyid,resumebehavior,ssomethod,stoptime,boottime,downtime}
    {minallocatedmem,maxmemorysizemb,numofiothreads,multiqueuesenabled,balloonenabled}
    {virtioscsimultiqueuesenabled,defaultdisplaytype,isbootmenuenabled,allowconsolereconnect}
    {isspicefiletransferenabled,isspicecopypasteenabled,consoledisconnectaction*}
    snapshotssection/snapshot?type=active
    # and what is switched off or empty.
    {deleteprotected,issmartcardenabled,isstateless,isrunandpause,autostartup}=false
    {trustedservice,usehostcpu}=false cpupinningpolicy=0
    {description,comment,customemulatedmachine,customcpuname,predefinedproperties}=
    userdefinedproperties=
    """,
)
_OVF_ITEM = """
    # Labels, and the references between items. Only the order of addresses is kept.
    caption description elementname instanceid parent addressonparent @configuration @bound=normal
    @href @type link automaticallocation=true
    config/{slotinfo,connectable}
    # oVirt
    type device alias address=* specparams= bootorder=0 isplugged=true isreadonly=false
"""
OVF_DEVICE = Meaningless(_OVF, _OVF_ITEM, "config/sharedbus=nosharing")
OVF_TPM = Meaningless(_OVF, _OVF_ITEM, "resourcetype resourcesubtype automaticallocation config")
OVF_SIZE = Meaningless(
    _OVF,
    _OVF_ITEM,
    """
    # Of the topology only the number of vCPUs is kept, and memory has no weight here.
    corespersocket num_of_sockets cpu_per_socket threads_per_cpu max_num_of_vcpus
    instructionset instructionsetextensionname allocationunits=hertz* weight reservation=0 limit=-1
    """,
)
OVF_DRIVE = Meaningless(
    _OVF,
    _OVF_ITEM,
    """
    config/backing/writethrough config/backing/diskmode=persistent
    # vCloud Director repeats the disk's size and controller.
    hostresource/@{capacity,bustype,bussubtype,storageprofilehref,storageprofileoverridevmdefault,iops}
    virtualquantity virtualquantityunits
    # oVirt
    template applicationlist storageid storagepoolid creationdate lastmodified last_modified_date
    """,
)
OVF_NIC = Meaningless(
    _OVF,
    _OVF_ITEM,
    """
    config/{wakeonlanenabled,uptcompatibilityenabled,uptv2enabled}
    connection/@primarynetworkconnection connection/@ipaddressingmode={dhcp,none}
    # oVirt
    name otherresourcetype speed linked=true specparams/{inbound,outbound}=
    """,
)

VIRTUALBOX = Meaningless(
    _OVF,
    """
    # Bookkeeping, and the windows of VirtualBox.
    @{version,uuid,name,ostype,snapshotfolder,laststatechange,currentstatemodified,aborted}
    groups mediaregistry extradata/gui hardware/{@version,guestproperties}
    # The items of the OVF say the same.
    storagecontrollers hardware/{storagecontrollers,memory,audioadapter}
    # Every VM has an equivalent.
    hardware/{cpu,chipset,paravirt,hid,display,usb,usbcontroller,io,hpet,guest}
    hardware/{bios,firmware}/{acpi,ioapic,apic,logo,bootmenu,smbiosuuidlittleendian,autoserialnumgen}
    hardware/{bios,firmware}/timeoffset/@value=0
    platform/{cpu,chipset,x86} hardware/platform/{cpu,chipset,x86} **/platform/@architecture=x86
    # The loss of the UEFI variables is listed.
    hardware/nvram hardware/{bios,firmware}/nvram hardware/trustedplatformmodule/@location=
    # CD-ROM and floppy drives are listed.
    hardware/boot/order?@device={none,dvd,floppy} hardware/boot/order/@position
    # Switched off.
    hardware/network/adapter?@enabled={false,} hardware/{uart,lpt}/port?@enabled={false,}
    hardware/{remotedisplay,videocapture,recording}?@enabled={false,}
    hardware/{clipboard,draganddrop}?@mode={disabled,} hardware/sharedfolders=
    hardware/bios/pxedebug/@enabled=false hardware/emulatedusb/*/@enabled=false
    hardware/hostpci/devices=
    """,
)
VIRTUALBOX_NIC = Meaningless("""
    # Only the order of slots is kept. The item of the OVF names the network.
    @slot @enabled @speed @cable=true @promiscuousmodepolicy=deny disabledmodes
    nat/{@localhost-reachable,dns,alias}
""")
