"""Stands in for ESXi 8. Write a .vmx below ``/vmfs/volumes/datastore1``, then ``vim-cmd solo/registervm`` it.

As there, a VM rewrites its .vmx when it stops, a start fails for a missing disk, and every attempt
begins a new vmware.log. The power button stands for VMware Tools, which run unless
``/etc/stand-in/ID.no-tools`` exists. ``/etc/stand-in/vcenter`` may hold the address of a vCenter.
Unlike VMFS, the datastore lets SFTP read the flat file of a running VM.
"""

import contextlib
import inspect
import itertools
import json
import os
import re
import sys
import time
from pathlib import Path

from . import guests
from .guests import SETTINGS, Guest, Refusal, read, write

DATASTORE = Path("/vmfs/volumes/datastore1")
DATASTORE_BY_UUID = DATASTORE.with_name("65a1f0c2-7d3e4b18-91aa-005056a1b2c3")
INVENTORY = Path("/etc/vmware/hostd/stand-in.json")
RUN = Path("/run/vmware")
BLOCK_BYTES = 1 << 20
ENTRY = ("startAction", "startDelay", "startOrder", "stopAction", "stopDelay", "waitForHeartbeat")
CHOICES = {
    "startAction": "none|poweron|systemdefault",
    "startDelay": r"-1|\d+",
    "startOrder": r"-1|[1-9]\d*",
    "stopAction": "none|guestshutdown|poweroff|suspend|systemdefault",
    "stopDelay": r"-1|\d+",
    "waitForHeartbeat": "yes|no|systemdefault",
}
SUMMARY = """Listsummary:
(vim.vm.Summary) {{
   vm = 'vim.VirtualMachine:{id}',\x20
   runtime = (vim.vm.RuntimeInfo) {{
      host = 'vim.HostSystem:ha-host',\x20
      connectionState = "{connection}",\x20
      powerState = "{power}",\x20
      dasVmProtection = (vim.vm.RuntimeInfo.DasProtectionState) null,\x20
      bootTime = <unset>
   }},\x20
   guest = (vim.vm.Summary.GuestSummary) {{
      toolsRunningStatus = "{tools}",\x20
      ipAddress = <unset>
   }},\x20
   config = (vim.vm.Summary.ConfigSummary) {{
      name = "{name}",\x20
      template = false,\x20
      vmPathName = "{place}",\x20
      annotation = "{annotation}",\x20
      managedBy = (vim.ext.ManagedByInfo) null
   }},\x20
   overallStatus = "green"
}}
"""


def fault(kind, message, package="vim"):
    return Refusal(
        f"({package}.fault.{kind}) {{\n   faultCause = (vmodl.MethodFault) null, \n"
        f'   faultMessage = <unset>\n   msg = "{message}"\n}}'
    )


def inventory():
    return json.loads(read(INVENTORY) or '{"last": 0, "vms": {}, "autostart": {}}')


@contextlib.contextmanager
def changed_inventory():
    yield (found := inventory())
    write(INVENTORY, json.dumps(found))


def flat_of(descriptor):
    return descriptor.parent / re.search(r'(?m)^RW \d+ \w+ "(.*)"', descriptor.read_text())[1]


class Vm:
    def __init__(self, id):
        if id not in (vms := inventory()["vms"]):
            raise fault("NotFound", f'Unable to find a VM corresponding to "{id}"')
        self.id, self.vmx, self.guest = id, Path(vms[id]), Guest(id, RUN)
        self.place = f"[{DATASTORE.name}] {self.vmx.relative_to(DATASTORE)}"
        self._session, self._stopping = RUN / f"{id}.json", RUN / f"{id}.stopping"
        self.is_on = self.guest.is_running
        if not self.is_on:
            self._end_session()
        elif self._stopping.exists():
            self.guest.ask("system_powerdown")
        self.has_tools = self.is_on and not (SETTINGS / f"{id}.no-tools").exists()
        self.settings = {
            key: re.sub(r"\|(\w\w)", lambda found: chr(int(found[1], 16)), value)
            for key, value in re.findall(r'(?m)^(\S+) = "(.*)"', read(self.vmx))
        }

    def _end_session(self):
        if session := json.loads(read(self._session) or "{}"):
            write(self.vmx, session["vmx"])
            for descriptor, modified in session["disks"].items():
                if flat_of(Path(descriptor)).stat().st_mtime_ns != modified:
                    content_id = f"CID={os.urandom(4).hex()}"
                    write(descriptor, re.sub("(?m)^CID=.*", content_id, read(descriptor)))
        self._session.unlink(missing_ok=True)
        self._stopping.unlink(missing_ok=True)

    def _devices(self, pattern):
        names = (key.removesuffix(".present") for key, on in self.settings.items() if on == "TRUE")
        return sorted(name for name in names if re.fullmatch(pattern, name))

    def _log(self, line):
        log = self.vmx.with_name("vmware.log")
        if log.exists():
            log.rename(log.with_stem(f"vmware-{len([*log.parent.glob('vmware*.log')])}"))
        now = f"{time.strftime('%Y-%m-%dT%H:%M:%S')}.{time.time_ns() // 10**6 % 1000:03}Z"
        log.write_text(f"{now} In(05) vmx - {line}\n")

    def _nic(self, name):
        """A NIC on a distributed switch has no networkName, and a fixed MAC is its address."""
        mac, generated, network, group = (
            self.settings.get(f"{name}.{key}")
            for key in ("address", "generatedAddress", "networkName", "dvs.portgroupId")
        )
        return "e1000e", mac or generated, network or group

    def power_on(self):
        descriptors = [
            self.vmx.parent / self.settings[f"{name}.fileName"]
            for name in self._devices(r"(scsi|sata|nvme|ide)\d:\d+")
            if "cdrom" not in self.settings.get(f"{name}.deviceType", "")
        ]
        if self.is_on:
            raise Refusal("Power on failed")
        for missing in (one for one in descriptors if not one.exists()):
            self._log(
                f"Cannot open the disk '{missing}' or one of the snapshot disks it depends on."
            )
            raise Refusal("Power on failed")
        disks = [
            (str(flat_of(one)), "raw", f"ide-hd,bus=sata.{number}")
            for number, one in enumerate(descriptors)
        ]
        nics = [self._nic(name) for name in self._devices(r"ethernet\d+")]
        modified = {str(one): flat_of(one).stat().st_mtime_ns for one in descriptors}
        self.guest.start(self.settings["memsize"], disks, nics, ["-device", "ahci,id=sata"])
        write(self._session, json.dumps({"vmx": read(self.vmx), "disks": modified}))
        self._log("Transitioned vmx/execState/val to poweredOn")
        return "Powering on VM:\n"

    def shut_down(self):
        if not self.is_on:
            why = "The attempted operation cannot be performed in the current state (Powered off)."
            raise fault("InvalidPowerState", why)
        if not self.has_tools:
            why = "Cannot complete operation because VMware Tools is not running in this virtual machine."
            raise fault("ToolsUnavailable", why)
        self._stopping.touch()
        self.guest.ask("system_powerdown")

    def power_off(self):
        if not self.is_on:
            raise Refusal("Power off failed")
        self.guest.kill()
        self._end_session()
        return "Powering off VM:\n"

    @property
    def name(self):
        return self.settings.get("displayName", "Unknown").replace("%", "%25").replace("/", "%2f")

    def summary(self):
        return SUMMARY.format(
            id=self.id,
            connection="connected" if self.settings else "inaccessible",
            power="poweredOn" if self.is_on else "poweredOff",
            tools="guestToolsRunning" if self.has_tools else "guestToolsNotRunning",
            name=self.name,
            place=self.place,
            annotation=self.settings.get("annotation", ""),
        )


def list_vms():
    """By name, in columns as wide as their longest text. Notes keep their line breaks."""
    rows = []
    for vm in sorted(map(Vm, inventory()["vms"]), key=lambda vm: vm.name):
        if not vm.settings:
            sys.stderr.write(f"Skipping invalid VM '{vm.id}'\n")
            continue
        system = vm.settings.get("guestOS", "other").replace("-", "_") + "Guest"
        version = f"vmx-{vm.settings.get('virtualHW.version', '21'):0>2}"
        rows.append((vm.id, vm.name, vm.place, system, version, vm.settings.get("annotation", "")))
    titles = ("Vmid", "Name", "File", "Guest OS", "Version", "Annotation")
    widths = [max(map(len, column)) for column in zip(titles, *rows, strict=True)]
    lines = [map(str.center, titles, widths), *(map(str.ljust, row, widths) for row in rows)]
    return "".join("   ".join(cells) + "\n" for cells in lines)


def register(path):
    if not Path(path).is_file():
        raise fault("NotFound", "The object or item referred to could not be found.")
    with changed_inventory() as found:
        if path in found["vms"].values():
            raise fault("AlreadyExists", "The specified key, name, or identifier already exists.")
        found["last"] += 1
        found["vms"][str(found["last"])] = path
    return f"{found['last']}\n"


def start_sequence(entries, without):
    """Return the ids that have a place in the start order."""
    ids = (id for id, entry in entries.items() if entry["startOrder"] != "-1" and id != without)
    return sorted(ids, key=lambda id: int(entries[id]["startOrder"]))


def renumber(entries, sequence):
    for order, id in enumerate(sequence, 1):
        entries[id]["startOrder"] = str(order)


def unregister(id):
    with changed_inventory() as found:
        del found["vms"][Vm(id).id]
        found["autostart"].pop(id, None)
        renumber(found["autostart"], start_sequence(found["autostart"], id))


def autostart_sequence():
    kind, entries = "(vim.host.AutoStartManager.AutoPowerInfo)", []
    for id, entry in inventory()["autostart"].items():
        lines = [f"key = 'vim.VirtualMachine:{id}'"]
        for name in (ENTRY[index] for index in (2, 1, 5, 0, 4, 3)):
            is_number = name.endswith(("Order", "Delay"))
            lines.append(f"{name} = {entry[name] if is_number else json.dumps(entry[name])}")
        entries.append(f"   {kind} {{\n      " + ", \n      ".join(lines) + "\n   }")
    return f"{kind} [\n" + ", \n".join(entries) + "\n]\n" if entries else f"{kind} []\n"


def update_autostart(id, start_action, start_delay, order, stop_action, stop_delay, heartbeat):
    """Apply the rules of AutoStartPowerInfo in the reference of the vSphere API."""
    values = start_action, start_delay, order, stop_action, stop_delay, heartbeat
    entry = dict(zip(ENTRY, values, strict=True))
    with changed_inventory() as found:
        sequence = start_sequence(found["autostart"], Vm(id).id)
        wrong = [name for name in ENTRY if not re.fullmatch(CHOICES[name], entry[name].lower())]
        if not wrong and order != "-1":
            is_valid = start_action.lower() != "none" and int(order) <= len(sequence) + 1
            wrong += [] if is_valid else ["startOrder"]
            sequence.insert(int(order) - 1, id)
        if wrong:
            why = f"A specified parameter was not correct: {wrong[0]}"
            raise fault("InvalidArgument", why, "vmodl")
        found["autostart"][id] = entry
        renumber(found["autostart"], sequence)
    return "Updated AutoStart order.\n"


def host_summary():
    address = read(SETTINGS / "vcenter").strip()
    told = json.dumps(address) if address else "<unset>"
    return f"(vim.host.Summary) {{\n   rebootRequired = false, \n   managementServerIp = {told}, \n}}\n"


ORDERS = {
    "vmsvc/getallvms": list_vms,
    "vmsvc/get.summary": lambda id: Vm(id).summary(),
    "vmsvc/power.getstate": lambda id: (
        f"Retrieved runtime info\nPowered {'on' if Vm(id).is_on else 'off'}\n"
    ),
    "vmsvc/power.on": lambda id: Vm(id).power_on(),
    "vmsvc/power.off": lambda id: Vm(id).power_off(),
    "vmsvc/power.shutdown": lambda id: Vm(id).shut_down(),
    "vmsvc/reload": lambda id: Vm(id) and "",
    "vmsvc/unregister": unregister,
    "solo/registervm": register,
    "hostsvc/hostsummary": host_summary,
    "hostsvc/autostartmanager/get_autostartseq": autostart_sequence,
    "hostsvc/autostartmanager/update_autostartentry": update_autostart,
}


def vim_cmd(order="", *words):
    if order not in ORDERS:
        raise Refusal(f"Invalid command '{order}'.")
    end = words.index("--") if "--" in words else len(words)
    for option in (word for word in words[:end] if word.startswith("-")):
        raise Refusal(f"Invalid option '{option}'")
    arguments = (*words[:end], *words[end + 1 :])
    if excess := len(arguments) - len(inspect.signature(ORDERS[order]).parameters):
        raise Refusal("Too many arguments." if excess > 0 else "Insufficient arguments.")
    return ORDERS[order](*arguments)


def version(*options):
    if options != ("-v",):
        raise Refusal("Usage: vmware [OPTION]...")
    return "VMware ESXi 8.0.3 build-24022510\n"


def written_blocks(flat, size):
    """Yield the offsets of the blocks that the file system has data for."""
    position = 0
    with contextlib.suppress(OSError):  # No data follows.
        while position < size:
            start = flat.seek(position, os.SEEK_DATA)
            end = flat.seek(start, os.SEEK_HOLE)
            yield from range(start - start % BLOCK_BYTES, end, BLOCK_BYTES)
            position = end + -end % BLOCK_BYTES


def map_blocks(option, descriptor):
    """Print what ``vmkfstools -t0`` does: the runs of VMFS's blocks that were written, and the rest.

    A thin disk lacks the rest. A flat file that has all its space is lazy-zeroed, and has it as "Z-".
    """
    assert option == "-t0"
    volume = f"LVID:{DATASTORE_BY_UUID.name}/{DATASTORE_BY_UUID.name}/1"
    with flat_of(Path(descriptor)).open("rb") as flat:
        size = flat.seek(0, os.SEEK_END)
        is_lazy = os.fstat(flat.fileno()).st_blocks * 512 >= size
        unwritten, runs = f"VMFS Z- {volume}" if is_lazy else "NOMP -- ", []
        for start in written_blocks(flat, size):
            # The file system also calls those parts of reserved space data that have been read.
            if is_lazy and os.pread(flat.fileno(), BLOCK_BYTES, start) == bytes(BLOCK_BYTES):
                continue
            first = runs.pop()[0] if runs and runs[-1][1] == start else start
            runs.append((first, min(size, start + BLOCK_BYTES)))
    lines = [f"Mapping for file {descriptor} ({size} bytes in size):\n"]
    borders = [0, *itertools.chain(*runs), size]
    kinds = itertools.cycle((unwritten, f"VMFS -- {volume}"))
    for (start, end), kind in zip(itertools.pairwise(borders), kinds, strict=False):
        if end > start:
            at, length = 0 if kind.startswith("NOMP") else 1024 * BLOCK_BYTES + start, end - start
            lines.append(f"[{start:12}:{length:12}] --> [{kind}:({at:12} -->{at + length:13})]\n")
    return "".join(lines) + "\n"


def list_port_groups(*words):
    if " ".join(words) != "--formatter=csv network vswitch standard portgroup list":
        raise Refusal(f"Error: Unknown command or namespace {' '.join(words)}")
    groups = {"Management Network": 0, "VM Network": 0, "Payroll": 40, "All VLANs": 4095}
    rows = (f"0,{name},{vlan},vSwitch0,\n" for name, vlan in groups.items())
    return "".join(("ActiveClients,Name,VLANID,VirtualSwitch,\n", *rows))


COMMANDS = {
    "esxcli": list_port_groups,
    "vim-cmd": vim_cmd,
    "vmkfstools": map_blocks,
    "vmware": version,
}


def run():
    RUN.mkdir(exist_ok=True)
    guests.main("esxi", COMMANDS, [DATASTORE_BY_UUID], 1)
    if sys.argv[1] == "install" and not DATASTORE.exists():
        DATASTORE.symlink_to(DATASTORE_BY_UUID.name)


if __name__ == "__main__":
    run()
