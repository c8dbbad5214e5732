"""The Secure Boot keys among UEFI variables: what they trust, and how they are renewed. Pure."""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Collection, Iterator, Mapping
from typing import Final
from uuid import UUID

from cryptography import x509

from novacron.record import Record
from novacron.vm.uefi.variable_store import Name, Variable

GLOBAL: Final = UUID("8be4df61-93ca-11d2-aa0d-00e098032b8c")
_IMAGE_SECURITY: Final = UUID("d719b2cb-3d3a-4596-a3bc-dad00e67656f")
PK: Final = (GLOBAL, "PK")
KEK: Final = (GLOBAL, "KEK")
DB: Final = (_IMAGE_SECURITY, "db")
DBX: Final = (_IMAGE_SECURITY, "dbx")
ENABLED: Final = (UUID("f0a30bc7-af08-4556-99c4-001009c93a44"), "SecureBootEnable")
"""OVMF's own switch, in its setup screen."""
_SECURE_BOOT_VARIABLES: Final = frozenset(
    {
        *(PK, KEK, DB, DBX, ENABLED),
        (_IMAGE_SECURITY, "dbt"),
        (UUID("c076ec0c-7028-4399-a072-71ee5c448b9f"), "CustomMode"),
        (UUID("9073e4e0-60ec-4b6e-9903-4c223c260f3c"), "VendorKeysNv"),
    }
)

MICROSOFT_2023: Final[Mapping[Name, tuple[str, ...]]] = {
    DB: ("Windows UEFI CA 2023", "Microsoft UEFI CA 2023"),
    KEK: ("Microsoft Corporation KEK 2K CA 2023",),
}
"""They sign Windows, other systems' boot loaders, and updates of db and dbx. Those of 2011 expired
in 2026: firmware still boots what they signed, but nothing new is signed with them."""
_MICROSOFT: Final = ("Microsoft ", "Windows UEFI CA ")

X509: Final = UUID("a5c059a1-94e4-4aa7-87b5-ab155c2bf072").bytes_le
_LIST: Final = struct.Struct("<16sIII")  # kind; sizes of the list, its own header, a signature
_OWNER_BYTES: Final = 16
MAX_CERTIFICATES: Final = 64
MAX_NAME_CHARACTERS: Final = 64

Variables = Mapping[Name, Variable]


class Trust(Record):
    """What a set of variables makes Secure Boot accept."""

    enforced: bool
    certificates: list[str]  # the common names in db
    missing: list[str]  # of MICROSOFT_2023
    has_own_keys: bool = False
    """Whether it has keys, and db trusts nothing of Microsoft's: the guest's owner wants it so."""


class _Signature(Record):
    kind: bytes
    owner: bytes
    value: bytes


def trust_of(variables: Variables) -> Trust:
    names = {name: _certificate_names(variables.get(name)) for name in MICROSOFT_2023}
    switched_off = ENABLED in variables and variables[ENABLED].data == b"\0"
    return Trust(
        PK in variables and not switched_off,
        names[DB],
        [
            one
            for name, wanted in MICROSOFT_2023.items()
            for one in wanted
            if one not in names[name]
        ],
        any(name in variables for name in (PK, KEK, DB))
        and not any(one.startswith(_MICROSOFT) for one in names[DB]),
    )


def has_added_keys(variables: Variables, known: Collection[str] = ()) -> bool:
    """Return whether db trusts a certificate that is neither Microsoft's nor named in *known*."""
    names = _certificate_names(variables.get(DB))
    return not all(one.startswith(_MICROSOFT) or one in known for one in names)


def with_keys_of(template: Variables, variables: Variables) -> dict[Name, Variable]:
    """Return *variables* with the template's keys, if any, in place of their own."""
    kept = {name: one for name, one in variables.items() if name not in _SECURE_BOOT_VARIABLES}
    return kept | {name: one for name, one in template.items() if name in _SECURE_BOOT_VARIABLES}


def renewed(template: Variables, variables: Variables) -> dict[Name, Variable]:
    """Return *variables* with the template's certificates added, and Secure Boot enforced.

    Nothing is removed, and the revocations stay as they are: whatever booted before still boots, and
    nothing that the guest has revoked boots again.
    """
    merged = {name: template[name] for name in (PK, KEK, DB, DBX) if name in template}
    merged = dict(variables) | {name: one for name, one in merged.items() if name not in variables}
    for name in {KEK, DB} & variables.keys():
        own = list(_signatures(variables[name]))
        known = {one.value for one in own}
        added = [one for one in _signatures(template.get(name)) if one.value not in known]
        if added:
            merged[name] = variables[name]._replace(data=b"".join(map(_as_list, own + added)))
    if ENABLED in merged:
        merged[ENABLED] = merged[ENABLED]._replace(data=b"\1")
    return merged


def _as_list(signature: _Signature) -> bytes:
    entry = signature.owner + signature.value
    return _LIST.pack(signature.kind, _LIST.size + len(entry), 0, len(entry)) + entry


def _signatures(variable: Variable | None) -> Iterator[_Signature]:
    """Yield the entries of a variable's signature lists, up to the first malformed list."""
    data, offset = variable.data if variable else b"", 0
    while offset + _LIST.size <= len(data):
        kind, list_bytes, header_bytes, size = _LIST.unpack_from(data, offset)
        first, offset = offset + _LIST.size + header_bytes, offset + list_bytes
        if size <= _OWNER_BYTES or not first <= offset <= len(data):
            return
        for at in range(first, offset - size + 1, size):
            yield _Signature(
                kind, data[at : at + _OWNER_BYTES], data[at + _OWNER_BYTES : at + size]
            )


def _certificate_names(variable: Variable | None) -> list[str]:
    names = []
    for value in [one.value for one in _signatures(variable) if one.kind == X509][
        :MAX_CERTIFICATES
    ]:
        with contextlib.suppress(ValueError, TypeError, x509.InvalidVersion):
            subject = x509.load_der_x509_certificate(value).subject
            common = subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
            names.append(str(common[0].value) if common else subject.rfc4514_string())
    return [name[:MAX_NAME_CHARACTERS] for name in names]
