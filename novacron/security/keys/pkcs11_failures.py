"""The table of a hardware module's failures, each with its message and remedy."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from novacron.errors import NovaCronError
from novacron.security.errors import KeyModuleAwayError, KeyModuleError

Answer = Mapping[str, Any]

_AGAIN = frozenset(
    {
        "CryptokiNotInitialized",
        "DeviceError",
        "DeviceRemoved",
        "FunctionFailed",
        "GeneralError",
        "SessionClosed",
        "SessionHandleInvalid",
        "TokenNotPresent",
        "UserNotLoggedIn",
    }
)
"""The errors of a module whose hardware was restarted meanwhile, or has just come back."""


def worth_repeating(answer: Answer) -> bool:
    """Whether the same request may succeed in a new session. Never one that a PIN was refused in:
    a token counts those and locks itself."""
    kind = answer.get("failed")
    return kind == "token-absent" or (kind == "error" and answer.get("error") in _AGAIN)


def failure(answer: Answer, module: str, reference: str) -> NovaCronError:
    """The error that *answer* means for the key *reference* in the *module*."""
    error, status, bits, operation = map(answer.get, ("error", "status", "bits", "operation"))
    label, serial = answer.get("label"), answer.get("serial")
    token = f"{label} (serial {serial})"
    detail = answer.get("detail") or error or "it does not say why"
    seen = ", ".join(map(repr, answer.get("seen", ()))) or "none"
    failures = {
        "unconfigured": KeyModuleError(
            f"cannot use the key {reference}",
            why="the module it is in is not configured",
            remedy="set security.pkcs11_module to the vendor's shared library, such as "
            "/usr/lib/softhsm/libsofthsm2.so",
            key="security.pkcs11_module",
        ),
        "no-process": KeyModuleAwayError(
            f"cannot start a process for the PKCS#11 module {module}",
            why=detail,
            remedy="free memory or processes of this user",
            key="security.pkcs11_module",
        ),
        "load": KeyModuleError(
            f"cannot load the PKCS#11 module {module}",
            why=detail,
            remedy="name the vendor's shared library, for this processor and C library, and install "
            "what it depends on (ldd)",
            key="security.pkcs11_module",
        ),
        "initialize": KeyModuleAwayError(
            f"cannot start the PKCS#11 module {module}",
            why=detail,
            remedy="look at the module's own configuration and environment variables, and whether its "
            "device or server answers; see the runbook hsm-away",
            key="security.pkcs11_module",
        ),
        "crash": KeyModuleAwayError(
            f"cannot use the PKCS#11 module {module}",
            why=f"its process ended with status {status} and no answer ({detail})",
            remedy="see the vendor's log, and whether this version of the module is known to crash; "
            "the node itself is not affected",
            key="security.pkcs11_module",
        ),
        "error": KeyModuleAwayError(
            f"cannot use the PKCS#11 module {module}",
            why=f"it failed with {error}, also when it was tried again",
            remedy="look at the module's log and its device; see the runbook hsm-away",
            key="security.pkcs11_module",
        ),
        "timeout": KeyModuleAwayError(
            f"cannot use the PKCS#11 module {module}",
            why=f"it did not answer within {detail} s; its process was ended",
            remedy="look at its device or server and the network to it; see the runbook hsm-away",
            key="security.pkcs11_timeout",
        ),
        "pin-needed": KeyModuleError(
            f"cannot log in to the token {token}",
            why="it wants a PIN, and none is configured",
            remedy="put the PIN into a file with mode 0600 and set security.pkcs11_pin to file:PATH, "
            "or pass it as a systemd credential",
            key="security.pkcs11_pin",
        ),
        "pin-locked": KeyModuleError(
            f"cannot log in to the token {token}",
            why="its PIN is locked after too many wrong ones; it was not tried",
            remedy="have the security officer set it anew (C_InitPIN; the vendor's tool, or "
            "pkcs11-tool --init-pin), then set security.pkcs11_pin",
            key="security.pkcs11_pin",
        ),
        "pin-final-try": KeyModuleError(
            f"refusing to log in to the token {token}",
            why="one more wrong PIN locks it, and this attempt is not risked",
            remedy="log in once with the vendor's tool or pkcs11-tool --login, which resets the count,"
            " and correct security.pkcs11_pin",
            key="security.pkcs11_pin",
        ),
        "pin-known-wrong": KeyModuleError(
            f"refusing to log in to the token {token}",
            why="it has refused this PIN before, and counts: trying it at every start would lock it",
            remedy="correct the PIN that security.pkcs11_pin refers to; if it is right by now, run "
            "`novacron keys status`, which tries it once",
            key="security.pkcs11_pin",
        ),
        "pin-wrong": KeyModuleError(
            f"cannot log in to the token {token}",
            why="it refused the PIN; it is not tried again, since a token locks after a few",
            remedy="correct the PIN that security.pkcs11_pin refers to",
            key="security.pkcs11_pin",
        ),
        "pin-expired": KeyModuleError(
            f"cannot log in to the token {token}",
            why="its PIN has expired",
            remedy="have the security officer set one (the vendor's tool, or pkcs11-tool --init-pin)",
            key="security.pkcs11_pin",
        ),
        "pin-not-set": KeyModuleError(
            f"cannot log in to the token {token}",
            why="its user PIN was never set",
            remedy="have the security officer set one (the vendor's tool, or pkcs11-tool --init-pin)",
            key="security.pkcs11_pin",
        ),
        "binding": KeyModuleError(
            "cannot use hardware modules",
            why=f"the package python-pkcs11 cannot be imported ({detail})",
            remedy="install the dependencies again (make install)",
            key="security.master_key",
        ),
        "token-absent": KeyModuleAwayError(
            f"cannot find the token of {reference}",
            why=f"the module {module} shows these tokens: {seen}",
            remedy="connect or start it, or correct the reference; see the runbook hsm-away",
            key="security.master_key",
        ),
        "token-ambiguous": KeyModuleError(
            f"cannot tell which token {reference} means",
            why="several match",
            remedy="add serial=, model= or slot-id= to the reference",
            key="security.master_key",
        ),
        "mechanism": KeyModuleError(
            f"cannot use the key {reference}",
            why=f"the module does not {operation} with AES-GCM and an initialisation vector of the "
            f"caller's ({error})",
            remedy="use a key that may encrypt and decrypt, in a token that offers CKM_AES_GCM that "
            "way; some in FIPS mode do not",
            key="security.master_key",
        ),
        "key-absent": KeyModuleError(
            f"cannot find the key {reference}",
            why="the token has no secret key of that label and id which this PIN may see",
            remedy="correct the reference; for a node that has never booted, or to go over to it with "
            "`novacron keys rotate --master --to`, make the key with `novacron keys init --to "
            f"'{reference}'`",
            key="security.master_key",
        ),
        "key-ambiguous": KeyModuleError(
            f"cannot tell which key {reference} means",
            why="several match",
            remedy="add id= to the reference, or remove those that are of no use",
            key="security.master_key",
        ),
        "key-exists": KeyModuleError(
            f"refusing to make the key {reference}",
            why="the token has one of that name, and what it has sealed would be lost with it",
            remedy="use it as it is, or choose another label",
            key="security.master_key",
        ),
        "key-readable": KeyModuleError(
            f"refusing the key {reference}",
            why="the module gives its value out in the clear (CKA_SENSITIVE is false)",
            remedy="make one that stays inside with `novacron keys init --to pkcs11:…`",
            key="security.master_key",
        ),
        "key-kind": KeyModuleError(
            f"cannot use the key {reference}",
            why=f"it is no AES key of 256 bits (bits: {bits})",
            remedy="make one with `novacron keys init --to pkcs11:…`",
            key="security.master_key",
        ),
    }
    return failures[answer["failed"]]
