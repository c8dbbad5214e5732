"""The cloud-init seed: a guest's host name, SSH keys and user data.

The seed is a small disk labelled ``cidata`` (the NoCloud data source). The operator's user data is
passed on unchanged; ours follows in MIME parts that append to its lists. A Windows guest gets
:mod:`novacron.vm.cloud_init.config_drive` instead.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import os
import re
from typing import Any

import trio

from novacron.files.hung_mounts import run_or_abandon
from novacron.parsing.project_names import short_name
from novacron.vm.cloud_init import config_drive
from novacron.vm.cloud_init.conflicts import repaired_keys
from novacron.vm.cloud_init.guest_scripts import INSTALL_AGENT_SCRIPT, RENEW_MACHINE_ID_SCRIPT
from novacron.vm.cloud_init.iso9660 import build_iso, volume_label
from novacron.vm.cloud_init.network_config import network_config
from novacron.vm.cloud_init.ssh_keys import read_ssh_key
from novacron.vm.cloud_init.user_data import check_user_data, content_type_of, windows_header_of
from novacron.vm.cloud_init.windows_user_data import for_cloudbase_init
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Hardware, Vm
from novacron.vm.storage.files import creating
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.volumes import directory_of

__all__ = [
    "check_user_data",
    "has_config_drive",
    "overwrite_open_seed",
    "read_ssh_key",
    "refresh_seed",
    "seed_files",
    "seed_image",
    "write_seed",
]

LABEL = "cidata"
_HAS_NICS = re.compile(rb'"mac_?address": ')  # in either version of a network configuration


def instance_id(vm: Vm) -> str:
    """Return the VM's cloud-init instance id, by default its own id."""
    return vm.instance_id or vm.id


def _seed_instance_id(vm: Vm) -> str:
    """Return the id that the guest sees. :func:`instance_id` outlasts a rebuild, as its backups do."""
    root = vm.root_disk()
    return f"{instance_id(vm)}-{root.build}" if root and root.build else instance_id(vm)


def has_config_drive(hardware: Hardware) -> bool:
    return any(disk.config_drive for disk in hardware.disks)


def seed_files(vm: Vm, password: str = "") -> dict[str, bytes]:
    """Return the content of the VM's seed files, by path. Only a ConfigDrive has *password*. Pure."""
    if has_config_drive(vm):
        return config_drive.config_drive_files(vm, _seed_instance_id(vm), password)
    # JSON is valid YAML except for surrogate escapes, so non-ASCII text is not escaped.
    files = {
        "meta-data": _encode_json(
            {"instance-id": _seed_instance_id(vm), "local-hostname": short_name(vm.name)}
        ),
        "user-data": _merged_user_data(vm),
    }
    if (network := network_config(vm)) is not None:
        files["network-config"] = _encode_json(network)
    return files


def seed_image(vm: Vm, password: str = "") -> bytes:
    """Build the VM's cloud-init seed ISO. Raises VmInvalidError for invalid user data."""
    label = config_drive.LABEL if has_config_drive(vm) else LABEL
    return build_iso(label, seed_files(vm, password))


async def write_seed(pool: Pool, vm: Vm) -> tuple[str, int]:
    """Write the VM's seed ISO; return its path in *pool* and size. Raises as :func:`seed_image`."""
    file = _seed_file(vm)
    image = seed_image(vm)
    async with creating(pool, file, replace=True) as path:
        await run_or_abandon(path.write_bytes, image)
    return file, len(image)


async def refresh_seed(pool: Pool, vm: Vm) -> None:
    """Rewrite the VM's seed ISO if it describes other NICs or another instance than the VM has."""
    try:
        image = await run_or_abandon(pool.path_of(_seed_file(vm)).read_bytes)
    except FileNotFoundError:
        return  # QEMU reports it
    if has_config_drive(vm) or volume_label(image) == config_drive.LABEL:
        if image != seed_image(vm):
            await write_seed(pool, vm)
        return
    network = network_config(vm)
    has_nics = _encode_json(network) in image if network else not _HAS_NICS.search(image)
    if not has_nics or json.dumps(_seed_instance_id(vm), ensure_ascii=False).encode() not in image:
        await write_seed(pool, vm)


async def overwrite_open_seed(pool: Pool, vm: Vm) -> None:
    """Update the seed that a QEMU has open, for a guest that reboots by itself.

    The disk cannot grow. If that or anything else prevents it, the next start refreshes the seed.
    """
    if has_config_drive(vm):
        return  # Cloudbase-Init configures the network only once.

    def overwrite(image: bytes) -> None:
        with pool.path_of(_seed_file(vm)).open("r+b", buffering=0) as file:
            if len(image) <= (size := os.fstat(file.fileno()).st_size):
                file.write(image.ljust(size, b"\0"))
                os.fsync(file.fileno())

    with contextlib.suppress(OSError, VmInvalidError):
        await trio.to_thread.run_sync(overwrite, seed_image(vm))


def _seed_file(vm: Vm) -> str:
    return f"{directory_of(vm.id)}/seed.iso"


def _merged_user_data(vm: Vm) -> bytes:
    """Return the operator's cloud-init user data combined with our SSH keys and agent setup."""
    if vm.os == "windows" and windows_header_of(vm.user_data):
        return for_cloudbase_init(vm.user_data)  # on a snapshot from before its ConfigDrive
    ours: dict[str, Any] = {
        # On a conflict the operator's value wins; lists are concatenated.
        "merge_how": [
            {"name": "list", "settings": ["append"]},
            {"name": "dict", "settings": ["no_replace", "recurse_list"]},
        ],
    }
    if vm.ssh_keys:
        ours["ssh_authorized_keys"] = list(vm.ssh_keys)
    if network_config(vm) is not None:
        # Otherwise cloud-init configures the network only for a new instance id.
        ours["updates"] = {"network": {"when": ["boot-new-instance", "boot"]}}
    theirs = check_user_data(vm.user_data)
    if not theirs:
        ours["bootcmd"] = [["sh", "-c", RENEW_MACHINE_ID_SCRIPT]]
        ours["runcmd"] = [["sh", "-c", INSTALL_AGENT_SCRIPT]]
        return _encode_config(ours)
    config, kind = _encode_config(ours), content_type_of(theirs)
    boundary = f"==={hashlib.sha256(theirs.encode() + config).hexdigest()[:32]}==="
    parts = [
        # A multipart message is nested unchanged.
        theirs.encode()
        if kind == "multipart"
        else _encode_mime_part(kind, "user-data", theirs.encode()),
    ]
    if vm.ssh_keys and (keys := repaired_keys(theirs)) is not None:
        # Without merge_how, a part replaces the earlier value. The schema forbids an empty list.
        repair = _encode_config({"ssh_authorized_keys": keys or vm.ssh_keys})
        parts.append(_encode_mime_part("text/cloud-config", "novacron-keys", repair))
    parts += [
        _encode_mime_part("text/cloud-config", "novacron", config),
        # Parts of their own, which no bootcmd or runcmd displaces. Scripts run in order of name.
        _encode_script("text/cloud-boothook", "novacron-machine-id", RENEW_MACHINE_ID_SCRIPT),
        _encode_script("text/x-shellscript", "runcmd-novacron", INSTALL_AGENT_SCRIPT),
    ]
    head = f'Content-Type: multipart/mixed; boundary="{boundary}"\nMIME-Version: 1.0\n'
    between = f"\n--{boundary}\n".encode()
    return (
        head.encode() + b"".join(between + part for part in parts) + f"\n--{boundary}--\n".encode()
    )


def _encode_config(config: dict[str, Any]) -> bytes:
    return b"#cloud-config\n" + _encode_json(config)


def _encode_script(kind: str, name: str, script: str) -> bytes:
    return _encode_mime_part(kind, name, f"#!/bin/sh\n{script}".encode())


def _encode_mime_part(kind: str, name: str, content: bytes) -> bytes:
    head = (
        f'Content-Type: {kind}; charset="utf-8"\nMIME-Version: 1.0\n'
        f'Content-Transfer-Encoding: base64\nContent-Disposition: attachment; filename="{name}"\n\n'
    )
    return head.encode() + base64.encodebytes(content)


def _encode_json(value: dict[str, Any]) -> bytes:
    return json.dumps(value, indent=1, ensure_ascii=False).encode() + b"\n"
