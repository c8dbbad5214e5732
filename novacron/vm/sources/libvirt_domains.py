"""What a libvirt domain's XML says beyond its hardware, and the guard in it. Pure.

The guard is an option that QEMU does not know. QEMU refuses it before it opens a disk, and repeats
it in the error, so whoever tries to start the VM reads why it does not start and how to undo that.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from novacron.vm.foreign.model import import_error
from novacron.vm.foreign.xml_tree import parse_xml
from novacron.vm.sources.images import Image
from novacron.vm.sources.model import MAX_DESCRIPTOR_BYTES, Blocker, printable
from novacron.vm.sources.shell import command

VIRSH: Final = "virsh --quiet --connect qemu:///system"
UUID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
MAX_TAGS: Final = 64
_QEMU: Final = "http://libvirt.org/schemas/domain/qemu/1.0"
_GUARD: Final = "-NovaCron is importing this VM and still needs its disks. To abandon import {} and start the VM here, delete this line with virsh edit"
_HOLDER: Final = re.compile(r"-NovaCron is importing .* import ([A-Za-z0-9-]{1,64}) .*")
_MOVE: Final = "move the disk to a file, a block device or Ceph at the source"


class Domain:
    """The output of ``virsh dumpxml``. Raises VmInvalidError."""

    def __init__(self, xml: str) -> None:
        if len(xml) > MAX_DESCRIPTOR_BYTES or re.search("[\ud800-\udfff]", xml):
            raise import_error("its XML is too long, or is not UTF-8")
        # libvirt prints these as they are, and a parser would make spaces of them in an attribute.
        self.xml = re.sub(r"='[^'<]*'", lambda found: _keep_white_space(found[0]), xml.strip())
        # This refuses a DTD and deep nesting. Its tree is of no use here, since it trims paths.
        if parse_xml(self.xml).name != "domain" or not self.xml.endswith("</domain>"):
            raise import_error("its XML is not that of a domain")
        try:
            self._root = ElementTree.fromstring(self.xml)
        except ElementTree.ParseError as exc:
            raise import_error(f"invalid XML: {exc}") from None
        self.name = self._root.findtext("name", "")

    def _get(self, path: str, attribute: str) -> str:
        return _attribute(self._root, path, attribute)

    @property
    def holder(self) -> str:
        for option in self._root.iterfind(f"{{{_QEMU}}}commandline/{{{_QEMU}}}arg"):
            if found := _HOLDER.fullmatch(option.get("value", "")[:500]):
                return found[1]
        return ""

    def with_guard(self, holder: str) -> str:
        # libvirt merges this with a command line that the domain already has.
        guard = f"<commandline xmlns='{_QEMU}'><arg value='{_GUARD.format(holder)}'/></commandline>"
        return f"{self.xml.removesuffix('</domain>')}{guard}</domain>"

    def without_guard(self) -> str:
        xml = re.sub(r"<qemu:arg value='-NovaCron is importing [^'<]*'/>\s*", "", self.xml)
        return re.sub(r"<qemu:commandline>\s*</qemu:commandline>\s*", "", xml)

    def _noted(self, key: str) -> str:
        """libvirt has neither tags nor a start order, so lines of the description stand in."""
        notes = f"{self._root.findtext('title', '')}\n{self._root.findtext('description', '')}"
        for line in notes.splitlines():
            name, _, value = line.partition(":")
            if re.fullmatch(key, name.strip(), re.IGNORECASE):
                return value.strip()
        return ""

    @property
    def tags(self) -> tuple[str, ...]:
        words = re.findall(r"[^\s,;]+", self._noted("tags?"))[:MAX_TAGS]
        return tuple(dict.fromkeys(printable(word, 64) for word in words))

    @property
    def start_order(self) -> int | None:
        order = self._noted("start[ _-]?order")
        return int(order) if re.fullmatch("[0-9]{1,9}", order) else None

    @property
    def disks(self) -> dict[str, Element]:
        return {
            _attribute(disk, "target", "dev").strip(): disk
            for disk in self._root.iterfind("devices/disk")
            if disk.get("device", "disk") in ("disk", "lun")
        }

    def blockers(self) -> Iterator[Blocker]:
        if self._root.findtext("on_poweroff", "destroy") != "destroy":
            yield Blocker(
                "it does not stop when its guest shuts down",
                "set <on_poweroff> to destroy with `virsh edit`, and start it anew",
            )
        for label, disk in self.disks.items():
            if fault := _disk_fault(disk):
                yield Blocker(f"disk {printable(label, 40)} {fault.why}", fault.remedy)

    def differences(self, running: Domain) -> tuple[list[Blocker], list[str]]:
        """Return the blockers and losses of disks that the *running* VM has in another way."""
        blockers, losses, defined = [], [], self.disks
        for label, disk in running.disks.items():
            name = f"disk {printable(label, 40)}"
            if disk.find("mirror") is not None:
                blockers.append(Blocker(f"{name} has a block job", "wait until that has ended"))
            elif label not in defined:
                losses.append(f"{name}, which is attached only until the VM stops")
            elif _place(disk) != _place(defined[label]):
                why = f"{name} of the running VM is not the one in its definition"
                blockers.append(Blocker(why, "correct the definition with `virsh edit`"))
        return blockers, losses

    @property
    def uefi_variables(self) -> Image | None:
        path = self._get("os/nvram/source", "file") or self._get("os/nvram/source", "dev")
        path = path or self._root.findtext("os/nvram", "")
        return Image(path, self._get("os/nvram", "format") or "raw") if path[:1] == "/" else None

    def tpm_state(self, id: str) -> str:
        """Return the path of the TPM's state, unless that is encrypted or of another kind."""
        backend = self._root.find("devices/tpm/backend[@type='emulator'][@version='2.0']")
        if backend is None or backend.find("encryption") is not None:
            return ""
        directory = f"/var/lib/libvirt/swtpm/{id}/tpm2"
        if backend.find("source") is not None:
            directory = _attribute(backend, "source[@type='dir']", "path")
        return f"{directory}/tpm2-00.permall" if directory[:1] == "/" else ""


def _keep_white_space(text: str) -> str:
    return re.sub(r"[\t\n\r]", lambda found: f"&#{ord(found[0])};", text)


def _attribute(element: Element, path: str, name: str) -> str:
    found = element.find(path)
    return "" if found is None else found.get(name, "")


def _place(disk: Element) -> list[str]:
    return [_attribute(disk, "source", key) for key in ("file", "dev", "pool", "volume", "name")]


def _disk_fault(disk: Element) -> Blocker | None:
    kind, protocol = disk.get("type", "file"), _attribute(disk, "source", "protocol")
    if kind not in ("file", "block", "volume") and (kind, protocol) != ("network", "rbd"):
        return Blocker(f"is of the type {printable(protocol or kind, 40)}", _MOVE)
    if disk.find(".//slices") is not None:
        return Blocker("is a slice of a volume", _MOVE)
    if disk.find("shareable") is not None and disk.find("readonly") is None:
        return Blocker("is shared, so other VMs may write to it during the copy", "detach it")
    return None


def volume_script(disk: Element) -> str:
    """Return the script that describes a disk's volume in a storage pool, if it is one."""
    if disk.get("type") != "volume":
        return ":"
    pool, volume = (_attribute(disk, "source", key) for key in ("pool", "volume"))
    return f"{VIRSH} vol-dumpxml {command(f'--pool={pool}', f'--vol={volume}')}"


def image_of(disk: Element, volume_xml: str) -> Image | None:
    """Return where a disk is, or None if it has a blocker. Raises VmInvalidError."""
    if _disk_fault(disk):
        return None
    format = _attribute(disk, "driver", "type")
    if disk.get("type") == "network":
        return _ceph_image(disk, format or "raw")
    path = _path(disk)
    if disk.get("type") == "volume":
        volume = parse_xml(volume_xml)
        path = volume.text("target/path")
        # A pool probes its volumes, so any other format may be the work of a guest.
        is_raw = volume.peek("target/format/@type") in ("", "raw")
        format = format or ("raw" if is_raw else "")
    backing, store = [], disk.find("backingStore")
    while store is not None and store.find("source") is not None:
        backing.append((_path(store), _attribute(store, "format", "type")))
        store = store.find("backingStore")
    default = "" if disk.get("type") == "volume" else "raw"
    return Image(path, format or default, tuple(backing), is_complete=store is not None)


def is_at(disk: Element | None, path: str) -> bool:
    """Return whether a disk is still the image at *path*. A snapshot makes a file of a volume."""
    if disk is None or disk.get("type") == "volume":
        return disk is not None
    image = image_of(disk, "")
    return image is not None and image.path == path


def _path(disk: Element) -> str:
    """Return the path of a file or device; of anything else a name that is no path."""
    path = _attribute(disk, "source", "file") or _attribute(disk, "source", "dev")
    return path or f"a volume of the type {disk.get('type', '')}"


def _ceph_image(disk: Element, format: str) -> Image:
    def escaped(text: str) -> str:
        return re.sub(r"[\\:@=]", r"\\\g<0>", text)

    path = f"rbd:{escaped(_attribute(disk, 'source', 'name'))}"
    if snapshot := _attribute(disk, "source/snapshot", "name"):
        path += f"@{escaped(snapshot)}"
    monitors = []
    for host in disk.iterfind("source/host"):
        name, port = host.get("name", ""), host.get("port")
        monitors.append((f"[{name}]" if ":" in name else name) + (f":{port}" if port else ""))
    settings = {
        "conf": _attribute(disk, "source/config", "file"),
        "id": _attribute(disk, ".//auth", "username"),
        "mon_host": ",".join(monitors),
    }
    path += "".join(f":{key}={escaped(value)}" for key, value in settings.items() if value)
    key = ""
    if uuid := _attribute(disk, ".//auth/secret", "uuid"):
        key = f"{VIRSH} secret-get-value {command(f'--secret={uuid}')}"
    elif usage := _attribute(disk, ".//auth/secret", "usage"):
        match = r"""'{ id = $1; sub(/^ *[^ ]+ +/, ""); sub(/ +$/, "") } $0 == ENVIRON["usage"] { print id }'"""
        found = f"{VIRSH} secret-list | usage={command(f'ceph {usage}')} awk {match}"
        key = f'{VIRSH} secret-get-value --secret="$({found})"'
    return Image(path, format, ceph_key=key)
