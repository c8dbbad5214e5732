"""What a node needs of a ``ceph.conf`` and a keyring. Pure."""

from __future__ import annotations

import re
from typing import Final

from pydantic import Field

from novacron.files.stored import Stored
from novacron.vm.errors import VmInvalidError

_CLIENT_OPTION: Final = re.compile(
    r"fsid|mon_host|mon_dns_srv_name|auth_client_required|(ms|cephx)_\w+"
    r"|rbd_(cache\w*|default_data_pool|read_from_replica_policy|compression_hint)"
)
"""The options that are kept. Others may name files, which a sandboxed QEMU cannot open."""
_FIXED_OPTIONS: Final = {
    "keyring": "/dev/null",
    "log_file": "/dev/null",
    "admin_socket": '""',
    "rbd_default_clone_format": "2",  # lets a snapshot be deleted before its clones
    "rbd_move_parent_to_trash_on_remove": "true",
}


class CephSettings(Stored):
    rbd_pool: str
    user: str  # without "client."
    key: str = Field(repr=False)
    options: dict[str, str]
    id: str = ""
    """The pool's identity, derived from the cluster's fsid and the pool's number."""

    def config_text(self) -> str:
        options = self.options | _FIXED_OPTIONS | {"key": self.key}
        return "[global]\n" + "".join(f"{name} = {value}\n" for name, value in options.items())


def parse_settings(rbd_pool: str, config: str, keyring: str, user: str = "") -> CephSettings:
    """Raises VmInvalidError, which never quotes the keyring."""
    user, key = _choose_key(keyring, user.removeprefix("client."))
    sections = _parse_sections(config)
    options = {
        name: value
        for section in ("global", "client", f"client.{user}")
        for name, value in sections.get(section, {}).items()
        if value and _CLIENT_OPTION.fullmatch(name)
    }
    if addresses := [one["mon_addr"] for one in sections.values() if "mon_addr" in one]:
        options.setdefault("mon_host", ",".join(addresses))
    if not options.keys() & {"mon_host", "mon_dns_srv_name"}:
        raise VmInvalidError(
            "cannot use the Ceph configuration",
            why="it has no mon_host in the section [global]",
            remedy="pass the output of `ceph config generate-minimal-conf`",
        )
    return CephSettings(rbd_pool=rbd_pool, user=user, key=key, options=options)


def _choose_key(keyring: str, user: str) -> tuple[str, str]:
    keys = {
        name.removeprefix("client."): section["key"]
        for name, section in _parse_sections(keyring).items()
        if re.fullmatch(r"client\.[\w.-]+", name) and "key" in section
    }
    if keys and (user not in keys if user else len(keys) > 1):
        raise VmInvalidError(
            f"the keyring has no key of client.{user}" if user else "the keyring has several keys",
            remedy=f"pass --ceph-user with one of: {', '.join(keys)}",
        )
    user = user or next(iter(keys), "")
    if not re.fullmatch(r"[A-Za-z0-9+/]{38,}={0,2}", keys.get(user, "")):
        raise VmInvalidError(
            "cannot use the keyring",
            why="it has no section [client.NAME] with a complete key",
            remedy="pass the output of `ceph auth get client.NAME`",
        )
    return user, keys[user]


def _parse_sections(text: str) -> dict[str, dict[str, str]]:
    """Parse Ceph's INI dialect, in which indentation means nothing, unlike in configparser's."""
    sections: dict[str, dict[str, str]] = {}
    current = sections["global"] = {}
    for line in re.sub(r"\\\r?\n", "", text.lstrip("\ufeff")).splitlines():
        name, equals, value = re.split(r"[#;]", line)[0].strip().partition("=")
        if equals:
            current[re.sub(r"[\s_-]+", "_", name.strip().lower())] = value.strip().strip("\"'\\")
        elif name.startswith("["):
            kind, dot, rest = name.strip("[] \t").partition(".")
            current = sections.setdefault(kind.lower() + dot + rest, {})
    return sections
