"""What to ask of each operation, derived from its request record and its declaration."""

from __future__ import annotations

import io
import itertools
import re
import tarfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, get_args, get_origin

from pydantic import BaseModel, ValidationError

from novacron.api.operations.plans import NAME_PREFIX
from novacron.api.projects.fields import kinds_of
from novacron.orchestration.networks.firewall_rules import rule_id
from novacron.parsing.project_names import DEFAULT_PROJECT, full_name
from novacron.vm.spec import FirewallRule
from tests.api.projects.holdings import TARGET, Holding, Thing
from tests.api.projects.routes import Row
from tests.api.projects.teams import Json, other_id
from tests.api.vm_layer import MIB, SMALL_VM
from tests.architecture.test_project_declarations import records_in

ABSENT = "zzzzzz"
"""No resource and no project has this name."""


@dataclass(frozen=True)
class Reference:
    """A way to name a resource: *form* with *real* in its braces. *absent* names nothing."""

    form: str
    real: str
    absent: str = ABSENT
    fields: Json = field(default_factory=dict)
    """What else the request needs for that."""

    @property
    def is_bare_id(self) -> bool:
        return self.form == "{}" and self.absent != ABSENT


def _full_names(thing: Thing, project: str, own: str) -> Iterator[Reference]:
    yield Reference(f"{project}_{{}}", thing.name)
    yield Reference(f"{project.upper()}_{{}}", thing.name.upper(), ABSENT.upper())
    if project != DEFAULT_PROJECT:
        yield Reference(f"{{}}_{thing.name}", project)


def _names(thing: Thing, project: str, own: str) -> Iterator[Reference]:
    yield from _full_names(thing, project, own)
    yield Reference("{}", thing.name)
    yield Reference("{}x", thing.name)  # A slip must not be answered with the name.
    for prefixes in sorted({"default_", "default_default_", f"{own}_"}):
        yield Reference(f"{prefixes}{project}_{{}}", thing.name)


def _ids(thing: Thing, project: str, own: str) -> Iterator[Reference]:
    for id in thing.ids:
        yield Reference("{}", id, other_id(id))
        yield Reference(f"{own}_{{}}", id, other_id(id))
    for form in ("{}", f"{project}_{{}}", "default_default_{}"):
        yield Reference(form, thing.ids[0][:8], other_id(thing.ids[0][:8]))


Naming = Callable[[Holding, str, str], Iterator[Reference]]
"""Takes what a project has, the caller's project and the field; the plainest way comes first."""


def _of(name: str, *ways: Callable[[Thing, str, str], Iterator[Reference]]) -> Naming:
    return lambda held, own, path: itertools.chain.from_iterable(
        way(held.things[name], held.project, own) for way in ways
    )


def _image(held: Holding, own: str, path: str) -> Iterator[Reference]:
    kind = "iso" if "iso" in path else "boot" if path in ("kernel", "initrd") else "disk"
    yield from _of(f"{kind} image", _names, _ids)(held, own, path)
    yield Reference(f"{held.project}_{{}}@b", held.things[f"{kind} image"].name)


def _backup(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield from _of("vm", _names, _ids)(held, own, path)
    yield from _of("backup", _ids)(held, own, path)


def _event(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield from _of("vm", _full_names)(held, own, path)
    for thing, kind in (("vm", "vm"), ("disk image", "image"), ("task", "task")):
        yield Reference("{}", held.id(thing), other_id(held.id(thing)), {"kind": kind})


def _peer(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield from _of("other vm", _names)(held, own, path)
    yield Reference("vm:{}", held.id("other vm"), other_id(held.id("other vm")))
    for one in _of("network", _names)(held, own, path):
        yield Reference(f"network:{one.form}", one.real, one.absent)


def _project(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield Reference("{}", held.project)


def _word(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield Reference("{}", held.word)


def _part(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield Reference("{}", held.things["disk and snapshot"].name)


def _whole_id(thing: str, index: int = 0) -> Naming:
    def naming(held: Holding, own: str, path: str) -> Iterator[Reference]:
        id = held.things[thing].ids[index]
        yield Reference("{}", id, other_id(id))

    return naming


def _nic(held: Holding, own: str, path: str) -> Iterator[Reference]:
    yield from _whole_id("nic")(held, own, path)
    yield from _of("network", _full_names)(held, own, path)


BY_KIND: dict[str, Naming] = {
    "vm": _of("vm", _names, _ids),
    "new": _of("vm", _full_names),
    "new-beside": _of("vm", _full_names),
    "related-vm": _of("other vm", _names, _ids),
    "covered-vm": _of("vm", _names, _ids),
    "related-name": _of("other vm", _full_names),
    "image": _image,
    "own-image": _image,
    "network": _of("network", _names),
    "networks": _of("network", _names),
    "backup": _backup,
    "one-backup": _backup,
    "event": _event,
    "own-project": _project,
    "project": _project,
    "task": _of("task", _ids),
    "entry": _of("entry", _ids),
    "peer": _peer,
}
KINDS_OF_NO_PROJECT = {"node", "pool", "closed"}
TARGET_KINDS = {"new", "new-beside", "project"}
"""These say where something goes, so another project is forbidden rather than not found."""

BY_FIELD: dict[str, Naming] = {
    "snapshot": _part,
    "disk": _part,
    "nic": _nic,
    "image.list sha256": _whole_id("disk image", 1),
    "cluster.image.list sha256": _whole_id("disk image", 1),
    "cluster.vm.check ids": _whole_id("vm"),
    "backup.delete backup": _whole_id("backup"),
    "backup.read backup": _whole_id("backup"),
    "login.read id": _whole_id("login"),
    "account.token.read id": _whole_id("own token"),
    "login.list user": _word,
    "login.revoke id": _whole_id("login"),
    "account.token.rotate id": _whole_id("own token"),
    "account.token.revoke id": _whole_id("own token"),
}
"""Fields without a kind, whose handlers look only within the VM or among the caller's own."""

PLAIN_TEXTS = {
    *("password", "code", "new_password", "totp_secret", "totp_code"),
    *("cpu_model", "append", "boot_order", "ready", "where", "tags", "description", "managed_by"),
    *("ssh_keys", "user_data", "disk_buses", "nic_models", "drive", "command", "input", "uuid"),
    *(
        "vm.snapshot name",
        "vm.disk.add name",
        "account.token.create name",
        "ips",
        "mac",
        "trunk",
        "traffic",
        "closed_ports",
    ),
    *("image.import sha256", "image.upload sha256", "checksum", "file", "kind", "cursor"),
    *("backup.schedule.set at", "time_zone"),
    "rule_id",  # It is derived from a rule, and means something only within its VM.
    "uefi_variables",  # The content of a file.
    # These are within the disks that the other fields name.
    *(f"saved.{verb} {field}" for verb in ("folder", "download") for field in ("volume", "path")),
    "backup.attach disk",  # It is one of the backup that `source` names.
    # These belong to the hosts or to the cluster.
    *("pci_devices", "host_address", "bridge", "url", "target", "node"),
    # Each step passes the guard as a call of its own; see tests/api/operations/test_sequences.py.
    *("sequence steps.path", "sequence steps.body", "sequence steps.project", "sequence"),
    "descriptor",  # It is walked with the archives; see forged_archive.
}
"""The texts that name no resource of a project, as ``FIELD`` or ``OPERATION FIELD``."""


def _takes_text(annotation: Any) -> bool:
    annotation = getattr(annotation, "__supertype__", annotation)  # A NewType, such as VmId.
    return annotation is str or any(map(_takes_text, get_args(annotation)))


def _text_paths(record: type[BaseModel]) -> Iterator[str]:
    for name, info in record.model_fields.items():
        nested = [*records_in(info.annotation)]
        yield from (f"{name}.{path}" for one in nested for path in _text_paths(one))
        if not nested and _takes_text(info.annotation):
            yield name


def subject_of(row: Row) -> str:
    """Return the name of the row, or of the change whose dry run it is."""
    return row.name.removeprefix(NAME_PREFIX)


def namings_of(row: Row) -> dict[str, Naming | None]:
    """Return the fields of an open operation that may name something; None if it is unknown how."""
    kinds, found = kinds_of(row.access.fields), {}
    # The filters of lists look nothing up; tests/api/lists has them with members.
    for path in _text_paths(getattr(row, "handler_record", row.request_record)()):
        keys = f"{subject_of(row)} {path}", path.rpartition(".")[2]
        if kind := kinds.get(path):
            if kind not in KINDS_OF_NO_PROJECT:
                found[path] = BY_KIND.get(kind)
        elif PLAIN_TEXTS.isdisjoint(keys):
            found[path] = BY_FIELD.get(keys[0]) or BY_FIELD.get(keys[1])
    return found


_numbers = itertools.count()


def example(row: Row, own: Holding, url: str) -> Json:
    """Return a request that a member may make about what it owns. *url* is that of a test node."""
    required = {
        **dict.fromkeys(("vm", "replica", "source", "image", "network", "user"), own.word),
        "schedule": own.word,
        "backup": own.id("backup"),
        "at": time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600)),
        **dict.fromkeys(("snapshot", "disk"), own.things["disk and snapshot"].name),
        **{name: own.id(name) for name in ("task", "entry", "nic")},
        "project": own.project,
        "id": own.id("login"),
        "name": f"new{next(_numbers)}",
        "target": TARGET,
        "pool": "local",
        "to": "a",
        "role": "viewer",
        "drive": "cdrom",
        "volume": "root",
        "path": "/etc/motd",
        "port": 22,
        "rule": 1,
        "rule_id": rule_id(FirewallRule(protocol="udp")),  # See Walk.send.
        "node": "a",
        "size_bytes": MIB,
        "command": ["true"],
        "traffic": "tcp:22",
        "password": "wrong",
        "url": f"{url}/livez",
        "descriptor": _PROXMOX,
        "steps": [{"method": "PATCH", "path": f"/vms/{own.word}", "body": {"cpus": 1}}],
    }
    fields = row.request_record().model_fields
    found = {name: required[name] for name, info in fields.items() if info.is_required()}
    new_vm = SMALL_VM | {"nics": [{"network": own.word}]}
    of_backup = {"target": TARGET, "source": own.word}
    return found | {
        "saved.volumes": of_backup | {"wait": 20},
        "saved.folder": of_backup,
        "saved.download": of_backup,
        "vm.create": new_vm,
        "vm.create.plan": new_vm,
        "vm.replace": new_vm,
        "vm.clone": {"start": False},
        "vm.disk.resize": {"grow_bytes": MIB},
        "vm.disk.limit": {"limit_iops": 100},
        "vm.firmware.change": {"chipset": "q35"},
        "vm.rebuild": {"image": own.word},
        "vm.import": {"data": own.archive},
        "image.upload": {"data": bytes(4096), "file": f"{required['name']}.img", "kind": "disk"},
        "backup.restore": {"name": required["name"]},
        "backup.schedule.set": {"vms": [own.word]},
        "backup.verify": {"source": own.word},
        "trash.restore": {"name": own.word},  # A taken name leaves the entry for trash.purge.
        "account.token.read": {"id": own.id("own token")},
        "event.list": {"after": 0},
        "event.follow": {"after": 0},
    }.get(subject_of(row), {})


_PROXMOX = "name: db\nmemory: 64\nsata0: local:disk,size=1M\nnet0: virtio=52:54:00:00:00:09\n"
_NEEDED_WITH: dict[str, Callable[[Holding], Json]] = {
    "vm.import networks": lambda own: {
        "foreign": True,
        "data": _tar({"100.conf": _PROXMOX, "disk.raw": bytes(4096)}),
    },
    "initrd": lambda own: {"kernel": own.things["boot image"].name},
    "extra_isos": lambda own: {"iso": own.things["iso image"].name},
    "rules.peer": lambda own: {"rules": [{"traffic": "tcp:22"}]},
}


def with_value(row: Row, request: Json, path: str, value: str, own: Holding) -> Json | None:
    """Return *request* with *value* at *path*, or None if the field's pattern rules that out."""
    needed = _NEEDED_WITH.get(f"{row.name} {path}") or _NEEDED_WITH.get(path)
    request = request | (needed(own) if needed else {})
    if row.name.startswith("saved.") and path != "source":
        request = {key: request[key] for key in request.keys() - {"target", "source"}}
        request |= {"vm": own.word, "snapshot": own.things["disk and snapshot"].name}
    name, _, inner = path.partition(".")
    if inner:
        request[name] = [request[name][0] | {inner: value}]
    else:
        annotation = row.request_record().model_fields[name].annotation
        is_list = tuple in map(get_origin, (annotation, *get_args(annotation)))
        request[name] = [value] if is_list else value
    if name == "project" and not row.name.startswith("account."):
        request.pop("name", None)  # A name would decide the project.
    try:
        row.request_record().model_validate(
            {key: request[key] for key in request.keys() - {"data"}}
        )
    except ValidationError as error:
        if {one["loc"][:1] for one in error.errors()} != {(name,)}:
            raise
        return None
    return request


def forged_archive(
    own: Holding, other: Holding, *, is_real: bool, names: bool
) -> tuple[bytes, str]:
    """Return the export of an own VM and its ``machine.json``, made to name what *other* has.

    That is by ids, and with *names* also by those. Unless *is_real*, they are alike but of nothing.
    """
    with tarfile.open(fileobj=io.BytesIO(own.archive)) as archive:
        files = {one.name: archive.extractfile(one).read() for one in archive}
    spec = files["machine.json"].decode()
    name, word = own.full("vm"), other.word if is_real else ABSENT
    if names:
        spec = re.sub(rf'"{name}(?=["-])', f'"{full_name(other.project, word)}', spec)
    for thing in ("vm", "other vm", "disk image", "iso image"):
        spec = spec.replace(
            own.id(thing), other.id(thing) if is_real else other_id(other.id(thing))
        )
    return _with_spec(files, spec), spec


def _with_spec(files: dict[str, bytes], spec: str) -> bytes:
    files = {name: files[name] for name in files if name != "SHA256SUMS"}
    files["machine.json"] = spec.encode()
    sums = "".join(f"{sha256(data).hexdigest()}  {name}\n" for name, data in files.items())
    return _tar({**files, "SHA256SUMS": sums})


def _tar(files: dict[str, Any]) -> bytes:
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
        for name, content in files.items():
            data = content.encode() if isinstance(content, str) else content
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()
