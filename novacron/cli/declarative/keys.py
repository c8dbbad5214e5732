"""The keys of a declarative file, derived from the VM settings and the API's requests."""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Literal, get_origin

from pydantic import BaseModel, ValidationError

from novacron.cli import projects, sizes
from novacron.cli.backups.schedules import parse_time_of_day, parse_weekdays
from novacron.cli.declarative import values
from novacron.cli.declarative.values import as_text, one, read_typed, same_names, several
from novacron.cli.project_selection import parse_project
from novacron.cli.sites import arguments as site_arguments
from novacron.cli.vm import arguments
from novacron.cli.vm.disks import parse_bandwidth
from novacron.cli.vm.setting_options import PARSERS
from novacron.orchestration.backups.requests import SetBackupSchedule
from novacron.orchestration.frame.records.pairings import DEFAULT_MIN_HISTORY_SECONDS
from novacron.orchestration.frame.requests import CreateVm, NewNic
from novacron.orchestration.networks.firewall_rules import parse_guest_port
from novacron.orchestration.networks.requests import CreateNetwork, EditFirewall
from novacron.orchestration.projects.requests import ProjectSettings
from novacron.orchestration.sites.pairing.requests import GrantChanges
from novacron.orchestration.sites.protection.requests import ProtectVms
from novacron.orchestration.sites.protection.selection import DEFAULT_POLICY
from novacron.orchestration.storage.requests import AddDisk, LimitDisk
from novacron.parsing.project_names import DEFAULT_PROJECT, full_name
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.cloud_init.windows_user_data import check_any_user_data
from novacron.vm.devices.cdrom import DRIVE_SLOTS
from novacron.vm.settings import SETTINGS, Declaration
from novacron.vm.storage.volumes import round_disk_size


class Key(Record):
    name: str
    read: Callable[[Any], Any]
    """Returns the API's value. Raises ValueError, ArgumentTypeError or NovaCronError."""
    write: Callable[[Any], Any] = lambda value: value
    same: Callable[[Any, Any], bool] = operator.eq
    """Whether a declared value is met by the current one."""
    hidden: bool = False
    """Whether differences leave the value out: they end up in logs."""
    about: str = ""
    """For the reference, like :attr:`kind`, the type of the API's value."""
    kind: Any = str
    default: Any = None


Keys = Mapping[str, Key]
"""By the name of the field in the API."""

_NO_KEYS = ("name", "vm", "managed_by")
_WRITERS = {
    "bytes": values.write_size,
    "bps": values.write_bit_rate,
    "seconds": values.write_interval,
}


def _field(
    request: type[BaseModel],
    field: str,
    read: Callable[[Any], Any] | None = None,
    name: str = "",
    **more: Any,
) -> dict[str, Key]:
    """Return the key for a field of *request*, which checks its values as the node will."""
    convert = read or partial(read_typed, request.model_fields[field].annotation)

    def read_checked(given: Any) -> Any:
        value = convert(given)
        try:
            request.model_validate({field: value})
        except ValidationError as invalid:
            for error in invalid.errors():
                if error["loc"][:1] != (field,):
                    continue
                if error["type"] == "string_pattern_mismatch":
                    raise ValueError(f"invalid value {error['input']!r}") from None
                raise ValueError(
                    error["msg"].partition(" ")[2].replace(" after validation", "")
                ) from None
        return value

    info = request.model_fields[field]
    more.setdefault("default", None if info.is_required() else info.default)
    more.setdefault("about", info.description or "")
    return {field: Key(name or field, read_checked, kind=info.annotation, **more)}


def _fields(request: type[BaseModel], *fields: str) -> dict[str, Key]:
    chosen = fields or [name for name in request.model_fields if name not in _NO_KEYS]
    return {name: _field(request, name)[name] for name in chosen}


def _trunk(request: type[BaseModel]) -> dict[str, Key]:
    return _field(
        request,
        "trunk",
        lambda given: arguments.parse_trunk(",".join(map(as_text, values.as_list(given)))),
        write=lambda vlans: vlans or "none",
        same=lambda wanted, current: wanted == (current or ""),
    )


def _setting(setting: Declaration) -> Key:
    """A setting with a unit has its option's name, and is written as there: ``memory: 2G``."""
    name, option = setting.name, setting.setting.option
    write = _WRITERS.get(name.rpartition("_")[2])
    if write and option and name in PARSERS:
        flag = option.flag.lstrip("-").replace("-", "_")
        about = f"{option.help[0].upper()}{option.help[1:]}."
        return _field(CreateVm, name, one(PARSERS[name]), flag, write=write, about=about)[name]
    read = one(PARSERS[name]) if name in PARSERS else None
    if read and get_origin(setting.type) is tuple:
        read = several(lambda text: [PARSERS[name](text)])
    key = _field(CreateVm, name, read)[name]
    return key._replace(same=same_names) if name in RELATIONS else key


def _read_disk_size(text: str) -> int:
    round_disk_size(size := sizes.parse_disk_size(text), "use this size")
    return size


def _read_isos(given: Any) -> list[str | None]:
    """One for each CD-ROM drive; None leaves that drive empty."""
    names = read_typed(tuple[str, ...], given)
    if len(names) > len(DRIVE_SLOTS):
        raise ValueError(f"a VM has at most {len(DRIVE_SLOTS)} CD-ROM drives")
    return [None if name.lower() == "none" else name for name in names]


def _same_items(wanted: list[Any], current: list[Any]) -> bool:
    return all(item in current for item in wanted) and all(item in wanted for item in current)


def _same_sequence(wanted: list[str], current: list[str] | None) -> bool:
    if current is None:
        return False
    return [*dict.fromkeys(map(str.lower, wanted))] == [*map(str.lower, current)]


def _same_text(wanted: str, current: str | None) -> bool:
    return wanted.lower() == (current or "").lower()


_STATES = Literal["running", "stopped"]
RELATIONS = ("after", "near", "away_from")

VM: dict[str, Key] = {
    "state": Key(
        "state",
        partial(read_typed, _STATES),
        about="Omitted: running, also for an existing VM.",
        kind=_STATES,
    ),
    "node": Key("node", as_text, about="The node of a new VM. Omitted: the best one."),
    **_fields(CreateVm, "image", "kernel", "initrd", "pool"),
    "isos": Key(
        "isos",
        _read_isos,
        lambda isos: [iso or "none" for iso in isos],
        about="An ISO image for each CD-ROM drive; `none` leaves one empty.",
        kind=tuple[str, ...],
    ),
    **{name: _setting(setting) for name, setting in SETTINGS.items()},
    **_field(CreateVm, "tags", several(arguments.parse_tags), same=same_names),
    **_field(
        CreateVm,
        "publish",
        several(arguments.parse_ports),
        write=values.write_ports,
        same=_same_items,
        about="Ports to forward, as `[ADDRESS:]HOST_PORT:GUEST_PORT[/udp]`.",
    ),
    **_fields(CreateVm, "host_loopback"),
    **_field(
        CreateVm,
        "ssh_keys",
        several(str.splitlines),
        same=_same_items,
        hidden=True,
        about="SSH public keys for cloud-init, or their files.",
    ),
    **_field(CreateVm, "user_data", one(check_any_user_data), hidden=True),
    "user_data_file": Key("user_data_file", as_text, about="A file with the `user_data`."),
    "password_file": Key(
        "password_file",
        as_text,
        about="A file with the password for a Windows image. It is read only to create or rebuild the VM.",
    ),
    "rebuild": Key(
        "rebuild",
        partial(read_typed, bool),
        about="Whether a changed `image`, `kernel`, `initrd`, `ssh_keys` or `user_data` rebuilds the VM, whose root disk goes to the trash.",
        kind=bool,
        default=False,
    ),
}
VM["cpu_model"] = VM["cpu_model"]._replace(same=values.same_cpu_model)
VM["boot_order"] = VM["boot_order"]._replace(same=_same_sequence)
for _size in ("memory_bytes", "max_memory_bytes"):
    VM[_size] = VM[_size]._replace(
        same=lambda wanted, current: wanted // MIB == (current or 0) // MIB
    )

DISK: Keys = {
    **_fields(AddDisk),
    **_field(
        AddDisk,
        "size_bytes",
        one(_read_disk_size),
        "size",
        write=values.write_size,
        same=lambda wanted, current: -wanted // MIB == -(current or 0) // MIB,
        about="Such as 20G; it can only grow. Omitted for the disk `root`: the image's size.",
    ),
    **_fields(LimitDisk, "limit_iops"),
    **_field(
        LimitDisk,
        "limit_bytes_per_second",
        one(parse_bandwidth),
        "limit_bandwidth",
        about="Bytes per second, such as 100M; 0: no limit.",
        write=values.write_size,
    ),
}

NIC: Keys = {
    **_fields(NewNic),
    **_field(
        CreateVm,
        "bridge",
        about="A host bridge instead of a network, for the first NIC of a new VM.",
    ),
    **_field(NewNic, "network", one(arguments.parse_network_name)),
    # A private network assigns the address of the other IP version.
    **_field(
        NewNic,
        "ips",
        several(values.read_addresses),
        same=lambda wanted, current: set(wanted) <= set(current or ()),
    ),
    **_field(NewNic, "mac", one(arguments.parse_mac), same=_same_text),
    **_trunk(NewNic),
    **_field(
        NewNic,
        "limit_bits_per_second",
        one(arguments.parse_bits_per_second),
        "rate_limit",
        about="In each direction, such as 100Mbit; 0: no limit.",
        write=values.write_bit_rate,
    ),
}

_POLICY = "For connections {} the VM that match no rule. Omitted: deny if the first such rule allows; otherwise a new VM gets allow, and an existing one keeps its policy."
FIREWALL: Keys = {
    **_field(EditFirewall, "inbound", about=_POLICY.format("to")),
    **_field(EditFirewall, "outbound", about=_POLICY.format("from")),
    **_field(
        EditFirewall,
        "rules",
        several(lambda text: [values.read_rule(text)]),
        write=lambda rules: [*map(values.write_rule, rules)],
        about="Such as `allow tcp:22 from 10.0.0.0/8` or `deny any to network:backend`. The first match decides.",
    ),
    **_field(
        EditFirewall,
        "closed_ports",
        several(lambda text: [parse_guest_port(text)]),
        same=same_names,
        about="The guest's ports, such as `tcp:5432`, that only the rules open although they are published. Needs `inbound: deny`.",
    ),
}

FILE: Keys = {
    **_field(
        CreateVm,
        "managed_by",
        one(lambda text: text.strip().lower()),
        "name",
        about="Marks what the file creates, so that `--prune` finds it. Give each file of a project its own.",
    ),
    "project": Key(
        "project",
        one(parse_project),
        about="The project of the file's VMs, networks, schedules and protections. Omitted: the command's.",
    ),
}
SECTIONS = ("vms", "networks", "backup_schedules", "projects", "sites", "protections")
VM_SECTIONS = ("disks", "nics", "firewall")

NETWORK: Keys = {**_fields(CreateNetwork), **_trunk(CreateNetwork)}

SCHEDULE: Keys = {
    **_fields(SetBackupSchedule),
    **_field(
        SetBackupSchedule,
        "target",
        same=_same_text,
        about="The backup target. Omitted: the only one.",
    ),
    **_field(
        SetBackupSchedule, "vms", same=same_names, about="The VMs to back up, instead of `all`."
    ),
    **_field(
        SetBackupSchedule,
        "tags",
        several(arguments.parse_tags),
        same=same_names,
        about="Also back up the VMs that have any of these tags at the time.",
    ),
    **_field(SetBackupSchedule, "at", one(parse_time_of_day)),
    **_field(SetBackupSchedule, "days", several(parse_weekdays), same=same_names),
    **_field(SetBackupSchedule, "time_zone", same=_same_text),
}


def _limit(field: str, parse: Callable[[str], int], about: str) -> dict[str, Key]:
    def write(limit: int) -> str | int:
        if limit == projects.NO_LIMIT:
            return "none"
        return values.write_size(limit) if field.endswith("_bytes") else limit

    read, name = one(projects.limit_parser(parse)), field.removesuffix("_bytes")
    about = f"{about}; `none`: no limit."
    key = _field(ProjectSettings, field, read, name, write=write, about=about)[field]
    return {field: key._replace(kind=str) if field.endswith("_bytes") else key}


def _read_pools(given: Any) -> list[str]:
    """``none`` would be an empty list, which to the API is the opposite."""
    if str(given).strip().lower() == "none":
        raise ValueError("a project needs a pool; name some, or use all")
    names: list[str] = read_typed(tuple[str, ...], given)
    return [] if [*map(str.lower, names)] == ["all"] else names


def _read_full_names(given: Any) -> list[str]:
    return [full_name(DEFAULT_PROJECT, one.lower()) for one in read_typed(tuple[str, ...], given)]


PROJECT: Keys = {
    **_fields(ProjectSettings, "description"),
    **_limit("vms", projects.parse_count, "The most VMs, running or not"),
    **_limit("cpus", projects.parse_count, "The most vCPUs of all VMs"),
    **_limit("memory_bytes", sizes.parse_memory, "The most memory of all VMs, such as 128G"),
    **_limit("disk_bytes", sizes.parse_disk_size, "The most of all disks and images, such as 2T"),
    **_field(
        ProjectSettings,
        "pools",
        _read_pools,
        write=lambda pools: pools or "all",
        same=_same_sequence,
        about="The only pools for new disks and images, or `all`.",
    ),
    **_field(ProjectSettings, "networks", _read_full_names, same=same_names),
    **_field(ProjectSettings, "images", _read_full_names, same=same_names),
    **_field(
        ProjectSettings,
        "allows",
        several(lambda text: [one for one in projects.parse_access(text) if one != "none"]),
        "allow",
        same=same_names,
        about=f"The ways in which its VMs may reach their hosts: {', '.join(projects.HOST_ACCESS)}; or `all`. `delete-backups`, which `all` does not include, lets members delete backups.",
    ),
    **_field(
        ProjectSettings,
        "max_cpu_shares",
        one(projects.parse_max_cpu_shares),
        write=lambda limit: limit or "default",
        same=lambda wanted, current: wanted == (current or 0),
        about="The most CPU shares of each VM, from 100 to 10000; `none`: no limit; `default`: 100, but none in the project `default`.",
    ),
}


GRANT: Keys = {
    **_field(
        GrantChanges,
        "storage_bytes",
        one(site_arguments.parse_storage),
        "storage",
        write=values.write_size,
        default=0,
        about="The space for its copies and their history, such as 2T; 0 allows none.",
    ),
    **_field(GrantChanges, "pools", same=same_names),
    **_field(GrantChanges, "networks", _read_full_names, same=same_names),
    **_field(GrantChanges, "projects", several(values.read_words), same=same_names),
    **_field(GrantChanges, "may_start", default=False),
    **_field(
        GrantChanges,
        "min_history_seconds",
        one(site_arguments.parse_seconds),
        "min_history",
        write=values.write_duration,
        default=DEFAULT_MIN_HISTORY_SECONDS,
        about="It cannot shorten the history of its copies below this.",
    ),
}

PROTECTION: Keys = {
    **_field(
        ProtectVms,
        "site",
        one(site_arguments.parse_site),
        about="The paired site that gets the copies. With another, it is a new protection.",
    ),
    **_field(ProtectVms, "vms", same=same_names, about="The VMs to copy."),
    **_field(
        ProtectVms,
        "tags",
        several(arguments.parse_tags),
        same=same_names,
        about="Also copy the VMs that have any of these tags, now or later.",
    ),
    **_field(
        ProtectVms,
        "project",
        one(parse_project),
        about="The only project in which the tags count. Omitted: the file's, or all in `default`.",
    ),
    **_field(
        ProtectVms,
        "every_seconds",
        one(site_arguments.parse_every),
        "every",
        write=values.write_duration,
        default=DEFAULT_POLICY.every_seconds,
        about="The time between rounds, from 1s to 7d.",
    ),
    **_field(
        ProtectVms,
        "keep_seconds",
        one(site_arguments.parse_keep),
        "keep",
        write=values.write_duration,
        default=DEFAULT_POLICY.keep_seconds,
        about="How far back the history reaches, up to 366d. The other site's minimum wins.",
    ),
    **_field(ProtectVms, "pool_map", values.read_map, "map_pool"),
    **_field(
        ProtectVms,
        "network_map",
        partial(values.read_map, parse=arguments.parse_network_name),
        "map_network",
        about="The other site's network for each of this site's.",
    ),
    **_field(
        ProtectVms,
        "limit_bits_per_second",
        one(arguments.parse_bits_per_second),
        "limit",
        write=values.write_bit_rate,
        default=0,
        about="For all its VMs together, such as 50Mbit; 0: no limit.",
    ),
}


def written(keys: Keys, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the API's *fields* as a file has them."""
    return {
        key.name: key.write(fields[name])
        for name, key in keys.items()
        if fields.get(name) is not None
    }
