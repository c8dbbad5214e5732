"""Stands in for the node pve1 of Proxmox VE 8. A VM is ``/etc/pve/qemu-server/ID.conf``.

Storage ``local`` is the directory ``/var/lib/vz/images``. Storage ``local-lvm`` keeps its volumes as
files in ``/var/lib/stand-in/pve``; like logical volumes, they have a path only while they are active.
HA acts at once instead of within seconds. The other nodes are only their directories in /etc/pve.
"""

import contextlib
import json
import os
import re
import sys
import time
from pathlib import Path

from . import guests
from .guests import Guest, Refusal, read, write
from .proxmox_pci import bridges, nic_address

NODE = "pve1"
CONFIGURATIONS = Path(f"/etc/pve/nodes/{NODE}/qemu-server")
RESOURCES = Path("/etc/pve/ha/resources.cfg")
TASKS = Path("/var/log/pve/tasks")
IMAGES = Path("/var/lib/vz/images")
VOLUMES, ACTIVE_VOLUMES = Path("/var/lib/stand-in/pve"), Path("/run/stand-in/dev/pve")
RUN = "/var/run/qemu-server"
BOOLEANS = ("forceStop", "full", "onboot", "skiplock", "verbose")
TRUTH = dict.fromkeys(("", "1", "on", "yes", "true"), "1") | dict.fromkeys(
    ("0", "off", "no", "false"), "0"
)
CHOICES = {
    "lock": "backup clone create migrate rollback snapshot snapshot-delete suspending suspended",
    "output-format": "text json json-pretty yaml",
    "state": "started stopped enabled disabled ignored",
    "type": "vm storage node sdn",
}
PERL_MODULE = """package PVE::Storage;
sub config { {} }
sub activate_volumes { system('pvesm', 'stand-in-activate', @{$_[1]}) == 0 or die "failed\\n" }
1;
"""


def invalid(name, why):
    return Refusal(f"400 Parameter verification failed.\n{name}: {why}")


def options_of(arguments, known):
    """Read ``--name value`` and ``--name=value``; a boolean needs no value."""
    options, words = {}, [*arguments]
    while words:
        if not (word := words.pop(0)).startswith("-"):
            raise Refusal("400 too many arguments")
        name, has_value, value = word.lstrip("-").partition("=")
        if name not in known.split():
            raise Refusal(f"Unknown option: {name}\n400 unable to parse option")
        if not has_value and words and not words[0].startswith("-"):
            value = words.pop(0)
        elif not has_value and name not in BOOLEANS:
            raise Refusal(f"Option {name} requires an argument\n400 unable to parse option")
        if name in BOOLEANS:
            if value.lower() not in TRUTH:
                raise invalid(name, f"type check ('boolean') failed - got '{value}'")
            value = TRUTH[value.lower()]
        elif name == "timeout" and not value.isdigit():
            raise invalid(name, f"type check ('integer') failed - got '{value}'")
        elif name in CHOICES and value not in CHOICES[name].split():
            listed = ", ".join(CHOICES[name].split())
            raise invalid(
                name, f"value '{value}' does not have a value in the enumeration '{listed}'"
            )
        options[name] = value
    return options


class Vm:
    def __init__(self, id):
        if not re.fullmatch("[1-9][0-9]{2,8}", id):
            raise invalid("vmid", "invalid format - value does not look like a valid VM ID")
        self.id, self.guest = id, Guest(id, RUN)
        self.file = CONFIGURATIONS / f"{id}.conf"
        if not self.file.exists():
            raise Refusal(f"Configuration file 'nodes/{NODE}/qemu-server/{id}.conf' does not exist")
        present, *self.sections = re.split(r"(?m)^(?=\n\[)", self.file.read_text())
        self.notes = re.findall(r"(?m)^#.*\n", present)
        self.settings = dict(re.findall(r"(?m)^([\w-]+): (.*)", present))

    def save(self):
        lines = [f"{key}: {value}\n" for key, value in sorted(self.settings.items())]
        write(self.file, "".join((*self.notes, *lines, *self.sections)))

    def check_lock(self, options):
        if "lock" in self.settings and options.get("skiplock") != "1":
            raise Refusal(f"VM is locked ({self.settings['lock']})")

    def volumes(self, pattern=r"(ide|sata|scsi|virtio|efidisk|tpmstate)\d+"):
        return [
            value.split(",")[0]
            for key, value in sorted(self.settings.items())
            if re.fullmatch(pattern, key) and "media=cdrom" not in value
        ]

    @contextlib.contextmanager
    def task(self, kind):
        def log(status):
            now = f"{int(time.time()):08X}"
            upid = f"UPID:{NODE}:{os.getpid():08X}:{time.monotonic_ns() // 10**7:08X}:{now}"
            line = f"{upid}:{kind}:{self.id}:root@pam: {{}}{now} {status}\n"
            latest = read(TASKS / "active").splitlines(keepends=True)[:24]
            write(TASKS / "active", "".join((line.replace("{}", "1 ", 1), *latest)))
            write(TASKS / "index", read(TASKS / "index") + line.replace("{}", "", 1))

        try:
            yield
        except Refusal as refusal:
            log(str(refusal).splitlines()[-1])
            raise
        log("OK")

    def status(self):
        if not self.guest.is_running:
            return {"status": "stopped", "qmpstatus": "stopped"}
        return {"status": "running", "qmpstatus": self.guest.ask("query-status").get("status")}

    def start(self, options):
        with self.task("qmstart"):
            if self.settings.get("template") == "1":
                raise Refusal("you can't start a vm if it's a template")
            self.check_lock(options)
            if self.guest.is_running:
                raise Refusal(f"VM {self.id} already running")
            pvesm("stand-in-activate", *self.volumes())
            disks = [
                (path_of(one), "qcow2" if one.endswith(".qcow2") else "raw", "virtio-blk-pci")
                for one in self.volumes(r"(ide|sata|scsi|virtio)\d+")
            ]
            nics = re.findall(r"(?m)^net(\d+): \w+=([\w:]+),bridge=(\w+)", self.file.read_text())
            nics = [(f"virtio-net-pci,{nic_address(int(n))}", *nic) for n, *nic in nics]
            self.guest.start(self.settings.get("memory", 512), disks, nics, self._platform())

    def _platform(self):
        import subprocess

        is_q35 = "q35" in self.settings.get("machine", "")
        options = ["-machine", "q35" if is_q35 else "pc", *bridges(is_q35)]
        for uuid in re.findall("uuid=([0-9a-f-]+)", self.settings.get("smbios1", "")):
            options += ["-uuid", uuid]
        for volume in self.volumes("efidisk0"):
            code, size = "/usr/share/OVMF/OVMF_CODE_4M.fd", 540672
            if is_q35 and "efitype=4m" in self.settings["efidisk0"]:
                code = code.replace(".fd", ".secboot.fd")
                options += ["-global", "driver=cfi.pflash01,property=secure,value=on"]
            options += ["-drive", f"if=pflash,format=raw,readonly=on,file={code}"]
            options += ["-drive", f"if=pflash,format=raw,size={size},file={path_of(volume)}"]
        for volume in self.volumes("tpmstate0"):
            state, socket = f"backend-uri=file://{path_of(volume)}", f"{RUN}/{self.id}.swtpm"
            swtpm = ["swtpm", "socket", "--tpm2", "--tpmstate", state, "--terminate", "--daemon"]
            subprocess.run([*swtpm, "--ctrl", f"type=unixio,path={socket}"], check=True)
            options += ["-chardev", f"socket,id=swtpm,path={socket}"]
            options += ["-tpmdev", "emulator,id=tpm,chardev=swtpm", "-device", "tpm-tis,tpmdev=tpm"]
        return options

    def stop(self, kind, options):
        with self.task(kind):
            self.check_lock(options)
            is_forced = kind == "qmstop" or options.get("forceStop") == "1"
            if not is_forced and self.status()["qmpstatus"] == "paused":
                raise Refusal("VM is paused - cannot shutdown")
            seconds = 0 if kind == "qmstop" else int(options.get("timeout", 60))
            if not self.guest.wait_until_off(seconds) and not is_forced:
                raise Refusal("VM quit/powerdown failed - got timeout")
            self.guest.kill()
            for volume in self.volumes():
                if volume.startswith("local-lvm:"):
                    Path(path_of(volume)).unlink(missing_ok=True)

    def set(self, options):
        self.check_lock(options)
        if not options.keys() - {"skiplock"}:
            raise Refusal("no options specified")
        if (name := options.get("delete")) in options:
            raise invalid("delete", f"you can't use '-{name}' and -delete {name}' at the same time")
        if "tags" in options:
            tags = sorted(set(re.split("[;, ]", options["tags"].lower())))
            if not all(re.fullmatch(r"\w[\w+.-]*", tag) for tag in tags):
                raise invalid("tags", "invalid format - invalid characters in tag")
            options["tags"] = ";".join(tags)
        options.pop("skiplock", None)
        self.settings.pop(options.pop("delete", ""), None)
        self.settings |= options
        self.save()
        return f"update VM {self.id}: {' '.join(f'-{k} {v}' for k, v in options.items())}\n"


QM_OPTIONS = {
    "set": "skiplock lock onboot tags delete",
    "shutdown": "skiplock timeout forceStop",
    "start": "skiplock timeout",
    "status": "verbose",
    "stop": "skiplock timeout",
    "suspend": "skiplock",
    "unlock": "",
}


def qm(order="", id="", *arguments):
    if order not in QM_OPTIONS:
        raise Refusal(f"ERROR: unknown command 'qm {order}'")
    if not id:
        raise Refusal("400 not enough arguments")
    options, vm = options_of(arguments, QM_OPTIONS[order]), Vm(id)
    is_managed = ha_states().get(f"vm:{id}", "ignored") != "ignored"
    match order:
        case "start" | "shutdown" | "stop" if is_managed:
            ha_manager("set", f"vm:{id}", "--state", "started" if order == "start" else "stopped")
            return f"Requesting HA {'start' if order == 'start' else 'stop'} for VM {id}\n"
        case "start":
            return vm.start(options)
        case "shutdown" | "stop":
            return vm.stop(f"qm{order}", options)
        case "suspend":
            vm.guest.ask("stop")
        case "set":
            return vm.set(options)
        case "unlock":
            vm.settings.pop("lock", None)
            vm.save()
        case "status":
            told = {"name": vm.settings.get("name", f"VM {id}"), **vm.status(), "vmid": id}
            keys = sorted(told) if options.get("verbose") == "1" else ["status"]
            return "".join(f"{key}: {told[key]}\n" for key in keys)
    return ""


def ha_states():
    sections = re.findall(r"(?m)^(vm|ct): (\d+)\n((?:\t.*\n)*)", read(RESOURCES))
    return {
        f"{kind}:{id}": [*re.findall(r"\tstate (\w+)", body), "started"][0]
        for kind, id, body in sections
    }


def ha_manager(order="", resource="", *arguments):
    if order not in ("add", "set"):
        raise Refusal(f"ERROR: unknown command 'ha-manager {order}'")
    if not re.fullmatch(r"((vm|ct):)?\d+", resource):
        raise invalid("sid", "invalid format - value does not look like a valid ha resource id")
    resource, states = resource if ":" in resource else f"vm:{resource}", ha_states()
    state = options_of(arguments, "state").get("state", states.get(resource, "started"))
    state = state.replace("enabled", "started")
    if order == "add" and resource in states:
        raise Refusal(f"create resource failed: resource ID '{resource}' already defined")
    if order == "set" and resource not in states:
        raise Refusal(f"update resource failed: no such resource '{resource}'")
    states[resource] = state
    sections = (f"{id.replace(':', ': ')}\n\tstate {one}\n" for id, one in states.items())
    write(RESOURCES, "\n".join(sections))
    vm = Vm(resource.removeprefix("vm:"))
    with contextlib.suppress(Refusal):  # Only the task log tells of it.
        if state == "started" and not vm.guest.is_running:
            vm.start({})
        if state in ("stopped", "disabled"):
            vm.stop("qmshutdown", {"forceStop": "1"})


def path_of(volume):
    storage, _, name = volume.partition(":")
    if volume.startswith("/"):
        return volume
    if not name:
        raise invalid("volume", f"invalid format - unable to parse volume ID '{volume}'")
    if storage == "local" and not re.fullmatch(r"\d+/\S+", name):
        raise Refusal(f"unable to parse directory volume name '{name}'")
    if storage not in ("local", "local-lvm"):
        raise Refusal(f"storage '{storage}' does not exist")
    return str((IMAGES if storage == "local" else ACTIVE_VOLUMES) / name)


def pvesm(order, *volumes):
    if order == "path":
        if len(volumes) != 1:
            raise Refusal(f"400 {'too many' if volumes else 'not enough'} arguments")
        return path_of(*volumes) + "\n"
    if order != "stand-in-activate":
        raise Refusal(f"ERROR: unknown command 'pvesm {order}'")
    for path in (Path(path_of(one)) for one in volumes if one.startswith("local-lvm:")):
        if not (VOLUMES / path.name).exists():
            raise Refusal(f"no such logical volume pve/{path.name}")
        with contextlib.suppress(FileExistsError):
            path.symlink_to(VOLUMES / path.name)
    return ""


def pvesh(order, path, *arguments):
    known = {"/nodes/localhost/qemu": "full", "/cluster/resources": "type"}
    if order != "get" or path not in known:
        raise Refusal(f"No '{order}' handler defined for '{path}'")
    options = options_of(arguments, f"{known[path]} output-format")
    if options.get("output-format") != "json":
        raise Refusal("the stand-in prints only JSON")
    if path == "/nodes/localhost/qemu":
        vms = [
            {"vmid": int(one.stem), **Vm(one.stem).status()}
            for one in CONFIGURATIONS.glob("*.conf")
        ]
        for vm in vms if options.get("full") != "1" else ():
            del vm["qmpstatus"]
        return json.dumps(vms) + "\n"
    listed = []
    for file in Path("/etc/pve/nodes").glob("*/*/*.conf"):
        kind, node = file.parent.name.removesuffix("-server"), file.parts[-3]
        # That stands for the stale state of this node's VMs, and for the only one of the others.
        status = "unknown" if node == NODE else "running"
        one = {"id": f"{kind}/{file.stem}", "type": kind, "node": node, "status": status}
        listed.append({**one, "vmid": int(file.stem)})
    if options.get("type") != "vm":  # The other resources have no vmid.
        listed = [{"id": f"node/{NODE}", "type": "node", "node": NODE, "status": "online"}, *listed]
    return json.dumps(listed) + "\n"


COMMANDS = {
    "qm": qm,
    "pvesh": pvesh,
    "pvesm": pvesm,
    "ha-manager": ha_manager,
    "pveversion": lambda: "pve-manager/8.4.1/2a5fa54a8503f96d (running kernel: 6.8.12-9-pve)\n",
}


def run():
    for directory in (RUN, ACTIVE_VOLUMES):
        Path(directory).mkdir(parents=True, exist_ok=True)
    guests.main("proxmox", COMMANDS, (CONFIGURATIONS, TASKS, IMAGES, VOLUMES), 255)
    if sys.argv[1] == "install":
        write("/etc/perl/PVE/Storage.pm", PERL_MODULE)
        for name, target in (("local", ""), ("qemu-server", "/qemu-server")):
            with contextlib.suppress(FileExistsError):
                Path("/etc/pve", name).symlink_to(f"nodes/{NODE}{target}")


if __name__ == "__main__":
    run()
