"""Debian's Samba as the controller of the Active Directory domain CORP, or corp.test."""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Any

from tests.directories.server import INSIDE, PASSWORD, Directory, as_if_installed, escaped
from tests.host.builds import cached, run

REALM, DOMAIN = "corp.test", "CORP"
_NORMAL_ACCOUNT, _DISABLED = 0x200, 0x2
_PROVISION = (
    *("samba-tool", "domain", "provision", f"--targetdir={INSIDE}", "--server-role=dc"),
    *(f"--realm={REALM}", f"--domain={DOMAIN}", f"--adminpass={PASSWORD}", "--host-name=dc1"),
    *("--dns-backend=NONE", "--host-ip=127.0.0.1"),
    # Not every file system takes the extended attributes of sysvol.
    "--option=vfs objects=dfs_samba4 acl_xattr xattr_tdb",
)
# Otherwise the cached domain would be of no use after 42 days.
_KEEP_PASSWORD = (
    *("samba-tool", "user", "setexpiry", "Administrator", "--noexpiry"),
    f"--configfile={INSIDE}/etc/smb.conf",
)
_SETTINGS = (
    "server services=ldap",
    f"tls cafile={INSIDE}/tls/ca.pem",
    f"tls certfile={INSIDE}/tls/server.pem",
    f"tls keyfile={INSIDE}/tls/server.key",
)


def _quoted(password: str) -> bytes:
    return f'"{password}"'.encode("utf-16-le")


class Samba(Directory):
    packages = (
        *("samba", "samba-ad-provision", "samba-dsdb-modules", "samba-vfs-modules"),
        *("python3-samba", "ldap-utils"),
    )
    administrator = f"Administrator@{REALM}"
    bind_user = f"svc@{REALM}"

    def rename(self, name: str, new_name: str) -> None:
        super().rename(name, new_name)
        principal = f"{new_name}@{REALM}"
        self.modify(self.dns[new_name], sAMAccountName=new_name, userPrincipalName=principal)

    def set_primary_group(self, name: str, group: str) -> None:
        if self.dns[name].encode() not in self.read(self.dns[group], "member"):
            self.add_member(group, name)
        [sid] = self.read(self.dns[group], "objectSid")
        [relative_id] = struct.unpack("<I", sid[-4:])
        self.modify(self.dns[name], primaryGroupID=str(relative_id))

    def set_password(self, name: str, password: str) -> None:
        """As on Windows, the previous password works for another hour."""
        self.modify(self.dns[name], unicodePwd=_quoted(password))

    def require_new_password(self, name: str) -> None:
        self.modify(self.dns[name], pwdLastSet="0")

    def disable(self, name: str) -> None:
        self.modify(self.dns[name], userAccountControl=str(_NORMAL_ACCOUNT | _DISABLED))

    def enable(self, name: str) -> None:
        self.modify(self.dns[name], userAccountControl=str(_NORMAL_ACCOUNT))

    def _add_user(self, name: str, password: str, attributes: dict[str, Any]) -> str:
        dn = self._dn(name)
        usual = {
            "objectClass": "user",
            "sAMAccountName": name,
            "userPrincipalName": f"{name}@{REALM}",
            "unicodePwd": _quoted(password),
            "userAccountControl": str(_NORMAL_ACCOUNT),
        }
        self.add(dn, **usual | attributes)
        return dn

    def _add_group(self, name: str) -> str:
        self.add(self._dn(name), objectClass="group", sAMAccountName=name)
        return self._dn(name)

    def _dn(self, name: str) -> str:
        return f"CN={escaped(name)},CN=Users,{self.base}"

    def _prepare(self) -> None:
        def provision(folder: Path) -> None:
            for command in _PROVISION, _KEEP_PASSWORD:
                run("unshare", "--net", *as_if_installed(self.packages, folder, *command))

        domain = cached("samba-domain", " ".join(_PROVISION + _KEEP_PASSWORD), provision)
        run("cp", "-aT", domain, self.folder)

    def _populate(self) -> None:
        self.dns |= {name: self._dn(name) for name in ("Domain Users", "Domain Admins")}
        self.add_user("svc")

    def _server_command(self) -> list[str]:
        options = (f"--option={setting}" for setting in _SETTINGS)
        return ["samba", "--interactive", "--model=single", f"-s{INSIDE}/etc/smb.conf", *options]
