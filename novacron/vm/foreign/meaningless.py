"""The elements of descriptors that an import does not list as lost, under the reason for that.

What a guest or its operator would miss does not belong here. Name an element with all that it
contains only if the reason also holds for whatever a later release may put into it. Otherwise name
its children, so that an unknown one is listed. ``entries.py`` has the syntax.
"""

from __future__ import annotations

from novacron.vm.foreign.entries import Meaningless

_RECORDS = "It is the former product's own record, which the guest never sees."
_LABELS = "It only labels or explains another element."
_HOST = "It names files, devices or processes of the former host, and this host has its own."
_OFF = "It is switched off, empty or at its default, and so it is here."
_EVERY_VM = "Every VM here has a device or feature that does the same."
_DISPLAY = "Every VM here has one screen without 3D acceleration, a keyboard and a tablet."
_TOPOLOGY = "The guest gets as many vCPUs as before, as the cores of one socket."
_HOT_PLUG = "This host decides how far a running VM can grow."
_CONTROLLER = "A controller serves only its devices, each of which is kept or listed."
_ADDRESS = "The plan tells of each disk and NIC whose name in the guest changes with its address."
_FIRMWARE_STATE = "It is where UEFI variables or a TPM's state are, which are kept or listed."
_REMOVABLE = "It concerns only CD-ROM and floppy drives, which are listed."
_GUEST_OS = "Of the guest's OS, only whether it is Windows decides anything, and that is read."
_QUEUES = "Queues and offloads are tuning, which this host chooses and the guest negotiates."
_DISCARD = "Every disk here releases what the guest discards."
_GENERATION = "The device of a VM generation ID is kept, and its value must change with a copy."
_BOOT_SCREEN = "It changes only what the firmware shows while it starts."
_ATTACHMENT = "It tells how the former host attached the NIC, whose network is read."
_REPEATED = "It repeats what is read from another element."

PROXMOX = Meaningless(
    {
        _RECORDS: "meta digest lock",
        "It names the last snapshot, and the snapshots are listed.": "parent",
        _GENERATION: "vmgenid",
        _EVERY_VM: "agent=* agent/enabled agent/type=virtio rng0 serial0=socket {acpi,kvm,reboot}=1",
        _DISPLAY: "tablet keyboard=en-us vga={std,virtio,vmware,cirrus,none} vga/memory vga/type={std,virtio,vmware,cirrus,none}",
        "The console of the first serial port is kept.": "vga=serial0 vga/type=serial0",
        _HOT_PLUG: "hotplug",
        _OFF: """
        {numa,onboot,protection,template,freeze,tdf,balloon,cpulimit,ciupgrade}=0
        agent/fstrim_cloned_disks=0 {ide,sata,scsi,virtio}N/{ro,ssd}=0
        {ide,sata,scsi,virtio}N/{backup,replicate}=1 {ide,sata,scsi,virtio}N/snapshot=0
        netN/{firewall,link_down}=0
    """,
        _CONTROLLER: "scsihw",
        _DISCARD: "{ide,sata,scsi,virtio}N/{discard,detect_zeroes}",
        _QUEUES: "{ide,sata,scsi,virtio,net}N/queues",
        _FIRMWARE_STATE: """
        {efidisk0,tpmstate0}=* {efidisk0,tpmstate0}/{file,size,format,efitype,ms-cert}
        tpmstate0/version=v2.0
    """,
    }
)

LIBVIRT = Meaningless(
    {
        _RECORDS: "@type @id **/alias",
        _GUEST_OS: "metadata/libosinfo",
        _GENERATION: "genid",
        _HOST: """
        resource/partition seclabel devices/emulator iothreads=* vcpu/@placement memory/@dumpcore
        os/loader=* os/loader/{@readonly,@format} devices/{serial,console}?@type=pty
        devices/graphics/{@port,@autoport,@listen,@websocket,@socket,@sharepolicy,listen}
    """,
        "The reader lists a balloon that holds memory back.": "currentmemory",
        _HOT_PLUG: "maxmemory vcpu=*",
        _TOPOLOGY: "cpu/topology/@{sockets,dies,clusters,cores} cpu/topology/@threads=1",
        _EVERY_VM: """
        features/{acpi,apic,pae,smm} devices/{memballoon,rng,panic}
        devices/channel?target/@name=org.qemu.guest_agent.0
        on_poweroff=destroy on_reboot=restart on_crash={destroy,restart}
    """,
        "The VM counts as Windows, and so gets this host's Hyper-V features.": """
        features/hyperv/@mode features/hyperv/{relaxed,vapic,spinlocks,vpindex,runtime,synic,stimer}
        features/hyperv/{reset,frequencies,reenlightenment,tlbflush,ipi,evmcs,avic}
    """,
        "Only the former host's debugger and display used it.": "features/{vmport,vmcoreinfo}",
        "The guest's kernel chooses among the timers that it finds.": "clock/timer/@{name,present,tickpolicy,track} clock/timer/catchup",
        _OFF: "clock/@adjustment={0,reset} pm/*/@enabled=no os/smbios/@mode=emulate os/loader/@stateless=no",
        _CONTROLLER: "devices/controller",
        _DISPLAY: """
        devices/input?@type={tablet,mouse,keyboard} devices/graphics/@type=vnc
        devices/graphics/@keymap=en-us devices/video/{address,driver}
        devices/video/model/@{type,ram,vram,vram64,vgamem,primary} devices/video/model/@heads=1
        devices/video/model/acceleration/@*=no
    """,
        "libvirt adds it by itself, and a sound card is listed.": "devices/audio?@type={none,spice}",
        "It is part of the chipset q35, here too.": "devices/watchdog?@model=itco",
        _BOOT_SCREEN: "os/bootmenu",
        _REMOVABLE: "os/boot?@dev={cdrom,fd}",
        _FIRMWARE_STATE: "os/nvram devices/tpm/backend/@type=emulator devices/tpm/backend/@version=2.0",
        "A guest finds its TPM through ACPI, on either interface.": "devices/tpm/{@model,address}",
    }
)
LIBVIRT_DISK = Meaningless(
    {
        "It tells where the former host kept the disk, whose content is copied.": """
        @type auth driver/@name source/{host,auth,config,snapshot,seclabel}
        source/@{file,dev,pool,volume,name,protocol,mode,index,startuppolicy}
    """,
        "A source serves the whole chain, and a file that has a backing file is refused.": "backingstore",
        _RECORDS: "alias",
        _DISCARD: "driver/@{discard,detect_zeroes}",
        _QUEUES: "driver/@queues",
        "It numbers the disk's I/O threads. That it had one is kept or listed.": "driver/{@iothread,iothreads}",
        _ADDRESS: "address",
    }
)
LIBVIRT_NIC = Meaningless(
    {
        _ATTACHMENT: """
        @type={network,bridge,direct,ethernet,user} source/@{portid,bridge,dev} source/@mode=bridge
        virtualport/@type=openvswitch virtualport/parameters/@interfaceid
    """,
        _HOST: "target/@{dev,managed} driver/@name",
        _RECORDS: "alias",
        _OFF: "link/@state=up driver/@tx_queue_size=256 driver/@{iommu,ats}=off",
        _QUEUES: "driver/{@queues,@txmode,@ioeventfd,@event_idx,@packed,host,guest}",
        _ADDRESS: "address",
    }
)

_VMWARE = {
    _RECORDS: """
        @encoding config/version virtualhw/{version,productcompatibility} vc/uuid vm/createdate
        uuid/{location,action} cleanshutdown softpoweroff viv/moid numa/autosize
        {guestos,guestinfo}/detailed monitor/phys_bits_used vmware/tools
        vmotion/{checkpointfbsize,checkpointsvgaprimarysize,svga}
    """,
    _HOST: "extendedconfigfile migrate/hostlog vmxstats/filename log sched/swap replay/filename",
    "It concerns the windows of Workstation and Fusion.": "gui unity",
    "It concerns only migrations between ESXi hosts.": "migrate/encryptionmode ftcpt/ftencryptionmode",
    _GENERATION: "vm/{genid,genidx}",
    _FIRMWARE_STATE: "nvram vtpm/{ekcsr,ekcrt}",
    "It tells when VMware Tools are upgraded.": "tools/{upgrade,toolsupgradepolicy,remindinstall} toolsinstallmanager",
    "It tells how VMware's buttons and scripts stop and start the guest.": """
        toolscripts powertype poweropinfo
        tools/{afterpoweron,afterresume,beforegueststandby,beforeguestshutdown,beforeguestreboot}
    """,
    "It withholds a service of VMware Tools, and this host offers none of them.": "isolation/*/*/disable=true guest_rpc",
    _CONTROLLER: """
        pcibridgeN {usb,ehci,usb_xhci}/present {usb,ehci,usb_xhci}:N?devicetype={hid,hub}
    """,
    "Only VMware Tools talk through this device.": "vmciN/{present,id}",
    "The guest's kernel chooses among the timers that it finds.": "hpetN/present",
    _DISPLAY: """
        svga/{present,vramsize,autodetect,graphicsmemorykb,guestbackedprimaryaware,maxwidth,maxheight}
        svga/numdisplays=1 mks/enable3d=false
    """,
    _ADDRESS: "**/pcislotnumber",
    _TOPOLOGY: "cpuid/corespersocket",
    _HOT_PLUG: "{vcpu,mem}/hotadd {cpuhotadd,cpuhotremove,memoryhotadd}enabled",
    "It is the unit of a limit or reservation, which is listed.": "sched/cpu/units",
    _OFF: """
        sched/cpu/affinity=all sched/*/{shares,latencysensitivity}=normal sched/*/{min,minsize}=0
        sched/*/throughputcap=off {cpu,memory}allocation/shares?level=normal
        latencysensitivity/level=normal simultaneousthreads=1 bios/bootdelay=0
        {nestedhv,vpmc,sev}enabled=false virtual{ich7m,smc}present=false
        {vhv,vpmc,vvtd}/enable=false flags/{vvtd,vbs}enabled=false
        tools/{synctime,synctimewithhost}=false tools/synctimewithhostallowed
        tools/guest/desktop/autolock=false checkpoint/vmstate= ulm/disablemitigations=false replay/supported=false
    """,
}
VMX = Meaningless(
    _VMWARE,
    {
        "The VM does not have this device.": "*?present=false floppyN?clientdevice=true",
        _GUEST_OS: "guestos=*",
        _CONTROLLER: "{ide,sata,scsi,nvme}N/{present,virtualdev,saswwid,subnqnuuid}",
        _OFF: """
        scsiN/sharedbus=none {ide,sata,scsi,nvme}N:N/redo= {ide,sata,scsi,nvme}N:N/mode=persistent
        ethernetN/shares=normal ethernetN/startconnected=true remotedisplay/maxconnections=-1
        chipset/motherboardlayout=i440bx
    """,
        "It tells where the MAC address came from, which is kept.": "ethernetN/{addresstype,generatedaddressoffset}",
        "Every NIC has it by default, and it acts only on a guest in standby.": "ethernetN/wakeonpcktrcv",
        _ATTACHMENT: """
        ethernetN/{uptcompatibility,allowguestconnectioncontrol,linkstatepropagation,externalid}
        ethernetN/connectiontype={bridged,custom} ethernetN/dvs/{switchid,portid,connectionid}
        ethernetN/opaquenetwork/type
    """,
    },
)
OVF_SETTINGS = Meaningless(_VMWARE)

_OVF = {_LABELS: "**/info **/@required **/@msgid"}
_OVF_LABELS = {
    _OFF: "annotationsection/annotation=",
    "It describes the product, whose properties are listed.": """
        productsection/{@class,@instance,category,icon}
        productsection/{product,vendor,version,fullversion,producturl,vendorurl,appurl}
    """,
    "It tells how the properties reach the guest, and those are listed.": "ipassignmentsection",
}
OVF_ENVELOPE = Meaningless(
    _OVF,
    _OVF_LABELS,
    {
        _RECORDS: "@version @lang @schemalocation @buildid references/file/@size",
        _LABELS: "strings",
        _REPEATED: "networksection/network/{@name,description}",
        "The options other than the default are listed.": "deploymentoptionsection",
        "It concerns the vApp, which has no other VM.": "@id name startupsection leasesettingssection customizationsection",
        "It names storage policies of the former host, and the import names a pool.": "storagegroupsection",
        _FIRMWARE_STATE: "references/file?@href=*.nvram",
    },
)
OVF_DISK = Meaningless(
    _OVF,
    {
        _RECORDS: "@{populatedsize,uuid,size,actual_size,vm_snapshot_id}",
        _LABELS: "@{disk-alias,disk-description,description}",
        _HOST: "@{volume-type,disk_storage_type,cinder_volume_type}",
        _DISCARD: "@pass-discard",
        "Every disk here can be backed up incrementally.": "@incremental-backup",
        _OFF: "@parentref= @{shareable,read-only,wipe-after-delete}=false @plugged=true",
    },
)
OVF_SYSTEM = Meaningless(
    _OVF,
    _OVF_LABELS,
    {
        _RECORDS: """
        @id virtualhardwaresection/{@id,system} networkconnectionsection/{@href,@type,link}
        {creationdate,exportdate,generation,origin,vmtype,createdbyuserid,stoptime,boottime,downtime}
        {template,originaltemplate,instancetype,imagetype}{id,name} uselatestversion
        snapshotssection/snapshot?type=active
    """,
        "It names storage policies of the former host, and the import names a pool.": "storagesection",
        "It serves the properties, which are listed.": "installsection virtualhardwaresection/@transport",
        _GUEST_OS: "operatingsystemsection",
        _REMOVABLE: "bootordersection?@type={cdrom,floppy}",
        "It is the range of a value, which is read.": "virtualhardwaresection/*item?@bound={min,max}",
        _CONTROLLER: "virtualhardwaresection/*item?resourcetype={5,6,20,23} virtualhardwaresection/item?type=controller",
        "Every VM here has a screen, and the reader lists 3D acceleration.": """
        virtualhardwaresection/*item?resourcetype=24 virtualhardwaresection/item?type={video,graphics}
        defaultdisplaytype
    """,
        _FIRMWARE_STATE: "virtualhardwaresection/*item?resourcetype=32768",
        "Only VMware Tools talk through this device.": "virtualhardwaresection/*item?resourcesubtype=vmware.vmci",
        _REPEATED: """
        networkconnectionsection/primarynetworkconnectionindex
        networkconnectionsection/networkconnection?isconnected=true
    """,
        _EVERY_VM: "virtualhardwaresection/item?type={balloon,rng,channel,console} balloonenabled",
        "It names objects and rules of the former cluster, and this one has its own.": """
        {cluster,customcompatibilityversion,clustercompatibilityversion,clustername,priority}
        {quota_id,cpuprofileid,migrationpolicyid,resumebehavior,minallocatedmem}
    """,
        "It concerns only oVirt's own console.": """
        {ssomethod,allowconsolereconnect,isspicefiletransferenabled,isspicecopypasteenabled}
        consoledisconnectaction*
    """,
        _HOT_PLUG: "maxmemorysizemb",
        _QUEUES: "{numofiothreads,multiqueuesenabled,virtioscsimultiqueuesenabled}",
        _BOOT_SCREEN: "isbootmenuenabled",
        _OFF: """
        guestcustomizationsection?enabled=false {migrationsupport,cpupinningpolicy}=0
        {deleteprotected,issmartcardenabled,isstateless,isrunandpause,autostartup}=false
        {trustedservice,usehostcpu}=false userdefinedproperties=
        {description,comment,customemulatedmachine,customcpuname,predefinedproperties}=
    """,
    },
)
_OVF_ITEM = {
    _LABELS: "caption description elementname",
    _RECORDS: "instanceid parent @configuration @href @type link type device alias",
    _ADDRESS: "addressonparent address=* config/slotinfo",
    _OFF: """
        @bound=normal automaticallocation=true specparams= bootorder=0 isplugged=true
        isreadonly=false config/connectable/startconnected=true
    """,
    "Only VMware Tools could unplug the device.": "config/connectable/allowguestcontrol",
}
OVF_DEVICE = Meaningless(_OVF, _OVF_ITEM, {_OFF: "config/sharedbus=nosharing"})
OVF_TPM = Meaningless(
    _OVF,
    _OVF_ITEM,
    {
        "It only tells that the item is a TPM, which is kept.": "resourcetype resourcesubtype automaticallocation",
        _FIRMWARE_STATE: "config/endorsementkey*",
    },
)
OVF_SIZE = Meaningless(
    _OVF,
    _OVF_ITEM,
    {
        _TOPOLOGY: "corespersocket num_of_sockets cpu_per_socket threads_per_cpu=1",
        _HOT_PLUG: "max_num_of_vcpus",
        "The VM gets the best CPU model that all nodes have.": "instructionset instructionsetextensionname",
        "It is the unit of a limit or reservation, which is listed.": "allocationunits=hertz*",
        "The weight of the vCPUs is read, and that of memory counts only where a host overcommits it.": "weight",
        _OFF: "reservation=0 limit=-1",
    },
)
OVF_DRIVE = Meaningless(
    _OVF,
    _OVF_ITEM,
    {
        _OFF: "config/backing/writethrough=false config/backing/diskmode=persistent hostresource/@iops=0",
        _REPEATED: "hostresource/@{capacity,bustype,bussubtype} virtualquantity virtualquantityunits",
        _HOST: "hostresource/@{storageprofilehref,storageprofileoverridevmdefault} storageid storagepoolid",
        _RECORDS: "template applicationlist creationdate lastmodified last_modified_date",
    },
)
OVF_NIC = Meaningless(
    _OVF,
    _OVF_ITEM,
    {
        "Every NIC has it by default, and it acts only on a guest in standby.": "config/wakeonlanenabled",
        _ATTACHMENT: "config/{uptcompatibilityenabled,uptv2enabled} connection/@primarynetworkconnection",
        _LABELS: "name speed",
        "It names oVirt's profile of the NIC, of whose settings the OVF tells nothing.": "otherresourcetype",
        _OFF: "connection/@ipaddressingmode={dhcp,none} linked=true specparams/{inbound,outbound}=",
    },
)

_VIRTUALBOX_CPU = ("hardware/cpu", "platform/cpu", "hardware/platform/cpu", "platform/x86/cpu")
VIRTUALBOX = Meaningless(
    _OVF,
    {
        _RECORDS: """
        @{version,uuid,name,ostype,laststatechange,currentstatemodified,aborted} hardware/@version
        hardware/guestproperties/@notificationpatterns=
        hardware/guestproperties/guestproperty?@name=/virtualbox/*
    """,
        _HOST: "@snapshotfolder mediaregistry",
        "It concerns the windows of VirtualBox.": "groups extradata/gui",
        _REPEATED: "storagecontrollers hardware/{storagecontrollers,memory,audioadapter}",
        "It tunes how VirtualBox runs a vCPU, and the OVF has their number.": " ".join(
            f"{cpu}/{{@count,@hotplug,pae,longmode,apic,x2apic,hardwarevirtex*}}"
            for cpu in _VIRTUALBOX_CPU
        ),
        _EVERY_VM: """
        hardware/{chipset,paravirt,hpet} platform/chipset hardware/platform/chipset
        platform/x86/hpet hardware/{bios,firmware}/{acpi,ioapic,apic} **/platform/@architecture=x86
    """,
        _DISPLAY: """
        hardware/hid hardware/display/@{controller,vramsize} hardware/display/@monitorcount=1
        hardware/display/@accelerate*=false
    """,
        _CONTROLLER: "hardware/usb/controllers hardware/usbcontroller/@enabled*",
        _BOOT_SCREEN: "hardware/{bios,firmware}/{logo,bootmenu}",
        "It concerns the VM's UUID, which is kept as the guest sees it.": "hardware/{bios,firmware}/{smbiosuuidlittleendian,autoserialnumgen}",
        _QUEUES: "hardware/io/iocache",
        _FIRMWARE_STATE: "hardware/nvram hardware/{bios,firmware}/nvram",
        _REMOVABLE: "hardware/boot/order?@device={none,dvd,floppy}",
        "The boot order is kept, without its numbers.": "hardware/boot/order/@position",
        _OFF: """
        hardware/{bios,firmware}/timeoffset/@value=0 hardware/trustedplatformmodule/@location=
        hardware/network/adapter?@enabled={false,} hardware/{uart,lpt}/port?@enabled={false,}
        hardware/{remotedisplay,videocapture,recording}?@enabled={false,}
        hardware/{clipboard,draganddrop}?@mode={disabled,} hardware/sharedfolders=
        hardware/bios/pxedebug/@enabled=false hardware/emulatedusb/*/@enabled=false
        hardware/hostpci/devices= hardware/usb/devicefilters= hardware/io/bandwidthgroups=
        hardware/guest/@memoryballoonsize=0
    """,
    },
)
VIRTUALBOX_NIC = Meaningless(
    {
        _ADDRESS: "@slot",
        _LABELS: "@speed",
        "It has the settings of attachments that are not in use.": "disabledmodes",
        "It tunes VirtualBox's NAT, whose forwarded ports are listed.": "nat/{@localhost-reachable,dns,alias}",
        _OFF: "@enabled @cable=true @promiscuousmodepolicy=deny",
    }
)
