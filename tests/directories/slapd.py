"""Debian's OpenLDAP, with people below ou=people and groups below ou=groups."""

from __future__ import annotations

import zlib
from typing import Any

from tests.directories.server import INSIDE, PASSWORD, Directory, escaped

_BASE = "dc=corp,dc=test"
_ADMINISTRATOR = f"cn=admin,{_BASE}"
_LOCKED_FOR_GOOD = "000001010000Z"
_CONFIGURATION = f"""
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
moduleload refint
TLSCertificateFile {INSIDE}/tls/server.pem
TLSCertificateKeyFile {INSIDE}/tls/server.key
security simple_bind=128
allow bind_anon_dn

database mdb
directory {INSIDE}/data
dbnosync
suffix {_BASE}
rootdn {_ADMINISTRATOR}
rootpw {PASSWORD}
access to attrs=userPassword by anonymous auth
access to * by users read
overlay ppolicy
ppolicy_default cn=policy,{_BASE}
overlay refint
refint_attributes member
"""


def _number(name: str) -> str:
    return str(10_000 + zlib.crc32(name.encode()) % 10**9)


class Slapd(Directory):
    """It has no ``memberOf``. Like Windows, it takes a DN with an empty password as anonymous."""

    base = _BASE
    packages = ("slapd", "ldap-utils")
    administrator = _ADMINISTRATOR
    bind_user = f"uid=svc,ou=people,{_BASE}"

    def add_posix_group(self, name: str, members: tuple[str, ...] = ()) -> None:
        """Add a group that lists login names in ``memberUid``, and can be a primary group."""
        self.dns[name] = self._group_dn(name)
        self.add(
            self.dns[name],
            objectClass="posixGroup",
            cn=name,
            gidNumber=_number(name),
            memberUid=members,
        )

    def set_primary_group(self, name: str, group: str) -> None:
        """*group* is a POSIX group, which is added if it is missing."""
        if group not in self.dns:
            self.add_posix_group(group)
        [number] = self.read(self.dns[group], "gidNumber")
        self.modify(self.dns[name], gidNumber=number)

    def set_password(self, name: str, password: str) -> None:
        self.modify(self.dns[name], userPassword=password)

    def disable(self, name: str) -> None:
        self.modify(self.dns[name], pwdAccountLockedTime=_LOCKED_FOR_GOOD)

    def enable(self, name: str) -> None:
        self.modify(self.dns[name], pwdAccountLockedTime=())

    def _add_user(self, name: str, password: str, attributes: dict[str, Any]) -> str:
        dn = f"uid={escaped(name)},ou=people,{_BASE}"
        usual = {
            "objectClass": ("inetOrgPerson", "posixAccount"),
            **dict.fromkeys(("uid", "cn", "sn"), name),
            **dict.fromkeys(("uidNumber", "gidNumber"), _number(dn)),
            "homeDirectory": "/nonexistent",
            "userPassword": password,
        }
        self.add(dn, **usual | attributes)
        return dn

    def _add_group(self, name: str) -> str:
        # A groupOfNames needs at least one member.
        self.add(self._group_dn(name), objectClass="groupOfNames", cn=name, member=_ADMINISTRATOR)
        return self._group_dn(name)

    def _group_dn(self, name: str) -> str:
        return f"cn={escaped(name)},ou=groups,{_BASE}"

    def _prepare(self) -> None:
        (self.folder / "data").mkdir()
        (self.folder / "slapd.conf").write_text(_CONFIGURATION)

    def _populate(self) -> None:
        self.add(_BASE, objectClass=("dcObject", "organization"), dc="corp", o="Corp")
        for unit in "people", "groups":
            self.add(f"ou={unit},{_BASE}", objectClass="organizationalUnit", ou=unit)
        self.add(
            f"cn=policy,{_BASE}",
            objectClass=("device", "pwdPolicy"),
            cn="policy",
            pwdAttribute="userPassword",
            pwdLockout="TRUE",
        )
        self.add_user("svc")

    def _server_command(self) -> list[str]:
        return ["slapd", "-d", "stats", "-f", f"{INSIDE}/slapd.conf", "-h", "ldap:/// ldaps:///"]
