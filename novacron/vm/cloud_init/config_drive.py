"""The seed of a Windows guest: OpenStack's ConfigDrive, which Cloudbase-Init reads by default. Pure."""

from __future__ import annotations

import ipaddress
import json
import unicodedata
from typing import Any, Final

from novacron.parsing.project_names import short_name
from novacron.vm.cloud_init.network_config import dhcp_protocols, network_config
from novacron.vm.cloud_init.windows_user_data import for_cloudbase_init
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Nic, Vm

LABEL: Final = "config-2"
DIRECTORY: Final = "openstack/latest"
MAX_PASSWORD_CHARACTERS: Final = 127
"""In UTF-16 code units. The login screen of Windows takes no more."""
_PASSWORD_ROOM_BYTES: Final = 1024
"""Holds the longest password with its key, even if JSON escapes each character."""
_DHCP_TYPES: Final = {"dhcp4": "ipv4_dhcp", "dhcp6": "ipv6_dhcp"}


def config_drive_files(vm: Vm, instance_id: str, password: str = "") -> dict[str, bytes]:
    """Return the files by path. Raises VmInvalidError for invalid user data.

    They have the same sizes with and without a *password*. So a guest that has cached the
    directory reads valid files from either image, as after a migration or from saved memory.
    """
    name = short_name(vm.name)
    keys = {f"key-{number}": key for number, key in enumerate(vm.ssh_keys)}
    meta = {"uuid": instance_id, "name": name, "hostname": name, "public_keys": keys}
    size = len(_encode(meta)) + _PASSWORD_ROOM_BYTES
    secret = {"admin_pass": password} if password else {}
    files = {"meta_data.json": _encode(meta | secret).ljust(size)}
    if network_config(vm) is not None:
        files["network_data.json"] = _encode(_network_data(vm))
    if user_data := for_cloudbase_init(vm.user_data):
        files["user_data"] = user_data
    return {f"{DIRECTORY}/{name}": content for name, content in files.items()}


def check_password(password: str) -> None:
    """Raise VmInvalidError, without quoting *password*, if nobody could log in with it."""
    if any(unicodedata.category(one) in ("Cc", "Cs", "Zl", "Zp") for one in password):
        why, remedy = "it has a line break or a control character", "give one line of text"
    elif not password.strip():
        why, remedy = "it is blank", "give a password, or leave the option out"
    elif len(password.encode("utf-16-le")) > 2 * MAX_PASSWORD_CHARACTERS:
        why, remedy = f"Windows takes at most {MAX_PASSWORD_CHARACTERS} characters", "shorten it"
    else:
        return
    raise VmInvalidError("cannot use the password", why=why, remedy=remedy)


def _network_data(vm: Vm) -> dict[str, Any]:
    links, networks = [], []
    routed: set[int] = set()
    for nic in vm.nics:
        # Cloudbase-Init gives the adapter this name.
        link = f"eth{nic.number()}"
        mtu = {"mtu": nic.mtu} if nic.mtu else {}
        links.append({"id": link, "type": "phy", "ethernet_mac_address": nic.mac.lower(), **mtu})
        found = [{"type": _DHCP_TYPES[protocol]} for protocol in dhcp_protocols(nic)]
        found += _static_networks(nic, routed)
        networks += [{"id": f"{link}-{one['type']}", "link": link, **one} for one in found]
    return {"links": links, "networks": networks, "services": []}


def _static_networks(nic: Nic, routed: set[int]) -> list[dict[str, Any]]:
    """Return the NIC's static addresses. *routed* collects the IP versions that have a gateway.

    Cloudbase-Init sets no metrics, so only the first NIC with a gateway gets a default route.
    """
    if nic.static is None:
        return []
    gateways = {ipaddress.ip_address(one).version: one for one in nic.static.gateways}
    networks = []
    for address in map(ipaddress.ip_interface, nic.static.addresses):
        version, routes = address.version, []
        if version in gateways and version not in routed:
            routed.add(version)
            anywhere = str(type(address.ip)(0))
            routes.append({"network": anywhere, "netmask": anywhere, "gateway": gateways[version]})
        networks.append(
            {
                "type": f"ipv{version}",
                "ip_address": str(address.ip),
                "netmask": str(address.netmask),
                "routes": routes,
                # All of them, since each address replaces the adapter's list.
                "services": [{"type": "dns", "address": one} for one in nic.static.dns],
            }
        )
    return networks


def _encode(value: dict[str, Any]) -> bytes:
    return json.dumps(value, indent=1).encode() + b"\n"
