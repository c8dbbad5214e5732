"""The settings in a VM's view, as far as mypy knows them.

``novacron/vm/settings.py`` declares the settings; views and their schemas follow from there. A new
setting needs a line here only once code names it. A test compares these lines with the declarations.
"""

from typing import Literal, NotRequired, TypedDict


class ListedSettings(TypedDict):
    """The settings that a list of VMs shows."""

    cpus: int
    memory_bytes: int
    pci_devices: NotRequired[list[str]]
    max_cpus: NotRequired[int]
    max_memory_bytes: NotRequired[int]
    restart: Literal["always", "on-failure", "no"]
    autostart: Literal["last", "always", "never"]
    after: list[str]
    ready: str
    near: NotRequired[list[str]]
    away_from: NotRequired[list[str]]
    where: NotRequired[dict[str, str]]
    network_bps: NotRequired[int]
    balancing: NotRequired[Literal["allow", "exempt"]]
    on_node_loss: NotRequired[Literal["restart", "wait"]]
    on_host_shutdown: NotRequired[Literal["migrate", "stay"]]
    protect: NotRequired[bool]
    tags: NotRequired[list[str]]
    description: NotRequired[str]


class OtherSettings(TypedDict):
    """The settings that only the view of one VM shows."""

    cpu_model: NotRequired[str]
    firmware: Literal["bios", "uefi"]
    append: str
    display: Literal["none", "vnc"]
    chipset: NotRequired[Literal["i440fx", "q35"]]
    os: NotRequired[Literal["linux", "windows"]]
    hyperv: NotRequired[Literal["auto", "on", "off"]]
    clock: NotRequired[Literal["auto", "utc", "local"]]
    boot_order: NotRequired[list[str]]
    secure_boot: NotRequired[bool]
    tpm: NotRequired[bool]
    vmgenid: NotRequired[bool]
    io_threads: NotRequired[bool]
    disk_cache: NotRequired[Literal["auto", "direct", "cached"]]
    uuid: NotRequired[str]
    numa: NotRequired[Literal["auto", "off"]]
    cpu_shares: NotRequired[int]
    freeze_backups: NotRequired[bool]
    freeze_replicas: NotRequired[bool]
    freeze_sites: NotRequired[bool]
