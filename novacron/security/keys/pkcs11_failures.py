"""Error messages and remedies for PKCS#11 failures."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from novacron.errors import NovaCronError
from novacron.security.errors import KeyModuleError, KeyModuleUnavailableError

Response = Mapping[str, Any]

_RETRYABLE_ERRORS = frozenset(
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
        # SoftHSM rewrites its token file at each login, and another process may read it empty.
        "UserPinNotInitialized",
    }
)
"""Errors that a module returns after its HSM restarts or reconnects, or while it is busy."""


def is_retryable(response: Response) -> bool:
    """Return whether a new PKCS#11 session may help; not for a bad PIN: the token would lock."""
    kind = response.get("failed")
    return kind == "token-absent" or (
        kind == "error" and response.get("error") in _RETRYABLE_ERRORS
    )


def error_from_response(response: Response, module: str, reference: str) -> NovaCronError:
    """Build the error for a failed PKCS#11 response about the key *reference*."""
    error, status, bits, operation = map(response.get, ("error", "status", "bits", "operation"))
    label, serial = response.get("label"), response.get("serial")
    token = f"{label} (serial {serial})"
    detail = response.get("detail") or error or "no details reported"
    seen = ", ".join(map(repr, response.get("seen", ()))) or "none"
    failures = {
        "unconfigured": KeyModuleError(
            f"cannot use the key {reference}",
            why="no PKCS#11 module is configured",
            remedy="set security.pkcs11_module to the vendor's shared library, such as "
            "/usr/lib/softhsm/libsofthsm2.so",
            key="security.pkcs11_module",
        ),
        "no-process": KeyModuleUnavailableError(
            f"cannot start a process for the PKCS#11 module {module}",
            why=detail,
            remedy="free memory, or reduce this user's process count",
            key="security.pkcs11_module",
        ),
        "load": KeyModuleError(
            f"cannot load the PKCS#11 module {module}",
            why=detail,
            remedy="specify the vendor's shared library for this CPU architecture and C library, and install its dependencies (ldd)",
            key="security.pkcs11_module",
        ),
        "initialize": KeyModuleUnavailableError(
            f"cannot initialize the PKCS#11 module {module}",
            why=detail,
            remedy="check the module's configuration and environment variables, and that the HSM is reachable; see the runbook hsm-away",
            key="security.pkcs11_module",
        ),
        "crash": KeyModuleUnavailableError(
            f"cannot use the PKCS#11 module {module}",
            why=f"the module process exited with status {status} without responding ({detail})",
            remedy="check the vendor's log and this module version's known crashes; the node itself is not affected",
            key="security.pkcs11_module",
        ),
        "error": KeyModuleUnavailableError(
            f"cannot use the PKCS#11 module {module}",
            why=f"the request failed with {error}",
            remedy="check the module's log and the HSM; see the runbook hsm-away",
            key="security.pkcs11_module",
        ),
        "timeout": KeyModuleUnavailableError(
            f"cannot use the PKCS#11 module {module}",
            why=f"timed out after {detail} s; the module process was killed",
            remedy="check the HSM and its network connection; see the runbook hsm-away",
            key="security.pkcs11_timeout",
        ),
        "pin-needed": KeyModuleError(
            f"cannot log in to the token {token}",
            why="the token requires a PIN, but none is configured",
            remedy="put the PIN into a file with mode 0600 and set security.pkcs11_pin to file:PATH, "
            "or pass it as a systemd credential",
            key="security.pkcs11_pin",
        ),
        "pin-locked": KeyModuleError(
            f"cannot log in to the token {token}",
            why="the user PIN is locked after too many failed logins; no login was attempted",
            remedy="ask the security officer to reset the PIN (C_InitPIN; the vendor's tool, or pkcs11-tool --init-pin), then set security.pkcs11_pin",
            key="security.pkcs11_pin",
        ),
        "pin-final-try": KeyModuleError(
            f"refusing to log in to the token {token}",
            why="one more incorrect PIN would lock the token",
            remedy="log in once with the vendor's tool or pkcs11-tool --login, which resets the count,"
            " and correct security.pkcs11_pin",
            key="security.pkcs11_pin",
        ),
        "pin-known-wrong": KeyModuleError(
            f"refusing to log in to the token {token}",
            why="the token rejected this PIN before, and retrying at every start would lock it",
            remedy="correct the PIN that security.pkcs11_pin refers to; if it is now valid, run `novacron keys status` to try it once",
            key="security.pkcs11_pin",
        ),
        "pin-wrong": KeyModuleError(
            f"cannot log in to the token {token}",
            why="incorrect PIN; not retried, to avoid locking the token",
            remedy="correct the PIN that security.pkcs11_pin refers to",
            key="security.pkcs11_pin",
        ),
        "pin-expired": KeyModuleError(
            f"cannot log in to the token {token}",
            why="the user PIN has expired",
            remedy="ask the security officer to set a new PIN (the vendor's tool, or pkcs11-tool --init-pin)",
            key="security.pkcs11_pin",
        ),
        "pin-not-set": KeyModuleError(
            f"cannot log in to the token {token}",
            why="the user PIN is not initialized",
            remedy="ask the security officer to set a PIN (the vendor's tool, or pkcs11-tool --init-pin)",
            key="security.pkcs11_pin",
        ),
        "binding": KeyModuleError(
            "cannot use PKCS#11 modules",
            why=f"the package python-pkcs11 cannot be imported ({detail})",
            remedy="reinstall the dependencies (make install)",
            key="security.master_key",
        ),
        "token-absent": KeyModuleUnavailableError(
            f"cannot find the token of {reference}",
            why=f"the module {module} lists these tokens: {seen}",
            remedy="connect or start the HSM, or correct the reference; see the runbook hsm-away",
            key="security.master_key",
        ),
        "token-ambiguous": KeyModuleError(
            f"ambiguous token in {reference}",
            why="several tokens match",
            remedy="add serial=, model= or slot-id= to the reference",
            key="security.master_key",
        ),
        "mechanism": KeyModuleError(
            f"cannot use the key {reference}",
            why=f"the module cannot {operation} with AES-GCM and a caller-supplied IV ({error})",
            remedy="use a key that permits encrypt and decrypt, in a token that supports CKM_AES_GCM with a caller-supplied IV; some do not in FIPS mode",
            key="security.master_key",
        ),
        "key-absent": KeyModuleError(
            f"cannot find the key {reference}",
            why="the token has no secret key with that label and id visible to this login",
            remedy=f"correct the reference; for a new node, or before `novacron keys rotate --master --to`, create the key with `novacron keys init --to '{reference}'`",
            key="security.master_key",
        ),
        "key-ambiguous": KeyModuleError(
            f"ambiguous key in {reference}",
            why="several keys match",
            remedy="add id= to the reference, or delete the unused keys",
            key="security.master_key",
        ),
        "key-exists": KeyModuleError(
            f"refusing to create the key {reference}",
            why="the key already exists in the token, and replacing it would lose the data it protects",
            remedy="use the existing key, or choose another label",
            key="security.master_key",
        ),
        "key-readable": KeyModuleError(
            f"refusing the key {reference}",
            why="the key can be read in plaintext (CKA_SENSITIVE is false)",
            remedy="create a sensitive key with `novacron keys init --to pkcs11:…`",
            key="security.master_key",
        ),
        "key-kind": KeyModuleError(
            f"cannot use the key {reference}",
            why=f"not a 256-bit AES key (bits: {bits})",
            remedy="create an AES-256 key with `novacron keys init --to pkcs11:…`",
            key="security.master_key",
        ),
    }
    return failures[response["failed"]]
