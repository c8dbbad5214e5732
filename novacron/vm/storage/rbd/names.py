"""File names that are also needed on a host without a Ceph pool."""

from typing import Final

CONFIG_FILE: Final = "ceph.conf"


def vm_config_name(pool: str) -> str:
    """Return the client's configuration file in a VM's run directory, which its sandbox allows."""
    return f"ceph-{pool}.conf"
