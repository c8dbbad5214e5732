"""The table of a hardware module's failures, each with its message and remedy."""

from __future__ import annotations

from collections import defaultdict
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
    kind = answer["failed"]
    facts = defaultdict[str, Any](str, answer, module=module, reference=reference)
    facts["detail"] = facts["detail"] or facts["error"] or "it does not say why"
    facts["seen"] = ", ".join(map(repr, facts["seen"])) or "none"
    setting = next(name for name, kinds in _FAILURES.items() if kind in kinds)
    what, why, remedy = (text.format_map(facts) for text in _FAILURES[setting][kind])
    error = KeyModuleAwayError if kind in _TRANSIENT else KeyModuleError
    return error(what, why=why, remedy=remedy, key=setting)


_TRANSIENT = ("initialize", "token-absent", "error", "no-process", "timeout", "crash")
_NO_MODULE = "cannot use the PKCS#11 module {module}"
_NO_LOGIN = "cannot log in to the token {label} (serial {serial})"
_NOT_RISKED = "refusing to log in to the token {label} (serial {serial})"
_SET_PIN = "have the security officer set one (the vendor's tool, or pkcs11-tool --init-pin)"

# What failed, why, and what to do: by the setting concerned, and the kind of failure.
_FAILURES: dict[str, dict[str, tuple[str, str, str]]] = {
    "security.pkcs11_module": {
        "unconfigured": (
            "cannot use the key {reference}",
            "the module it is in is not configured",
            "set security.pkcs11_module to the vendor's shared library, such as "
            "/usr/lib/softhsm/libsofthsm2.so",
        ),
        "no-process": (
            "cannot start a process for the PKCS#11 module {module}",
            "{detail}",
            "free memory or processes of this user",
        ),
        "load": (
            "cannot load the PKCS#11 module {module}",
            "{detail}",
            "name the vendor's shared library, for this processor and C library, and install "
            "what it depends on (ldd)",
        ),
        "initialize": (
            "cannot start the PKCS#11 module {module}",
            "{detail}",
            "look at the module's own configuration and environment variables, and whether "
            "its device or server answers; see the runbook hsm-away",
        ),
        "crash": (
            _NO_MODULE,
            "its process ended with status {status} and no answer ({detail})",
            "see the vendor's log, and whether this version of the module is known to "
            "crash; the node itself is not affected",
        ),
        "error": (
            _NO_MODULE,
            "it failed with {error}, also when it was tried again",
            "look at the module's log and its device; see the runbook hsm-away",
        ),
    },
    "security.pkcs11_timeout": {
        "timeout": (
            _NO_MODULE,
            "it did not answer within {detail} s; its process was ended",
            "look at its device or server and the network to it; see the runbook hsm-away",
        ),
    },
    "security.pkcs11_pin": {
        "pin-needed": (
            _NO_LOGIN,
            "it wants a PIN, and none is configured",
            "put the PIN into a file with mode 0600 and set security.pkcs11_pin to "
            "file:PATH, or pass it as a systemd credential",
        ),
        "pin-locked": (
            _NO_LOGIN,
            "its PIN is locked after too many wrong ones; it was not tried",
            "have the security officer set it anew (C_InitPIN; the vendor's tool, or "
            "pkcs11-tool --init-pin), then set security.pkcs11_pin",
        ),
        "pin-final-try": (
            _NOT_RISKED,
            "one more wrong PIN locks it, and this attempt is not risked",
            "log in once with the vendor's tool or pkcs11-tool --login, which resets the "
            "count, and correct security.pkcs11_pin",
        ),
        "pin-known-wrong": (
            _NOT_RISKED,
            "it has refused this PIN before, and counts: trying it at every start would lock it",
            "correct the PIN that security.pkcs11_pin refers to; if it is right by now, run "
            "`novacron keys status`, which tries it once",
        ),
        "pin-wrong": (
            _NO_LOGIN,
            "it refused the PIN; it is not tried again, since a token locks after a few",
            "correct the PIN that security.pkcs11_pin refers to",
        ),
        "pin-expired": (_NO_LOGIN, "its PIN has expired", _SET_PIN),
        "pin-not-set": (_NO_LOGIN, "its user PIN was never set", _SET_PIN),
    },
    "security.master_key": {
        "binding": (
            "cannot use hardware modules",
            "the package python-pkcs11 cannot be imported ({detail})",
            "install the dependencies again (make install)",
        ),
        "token-absent": (
            "cannot find the token of {reference}",
            "the module {module} shows these tokens: {seen}",
            "connect or start it, or correct the reference; see the runbook hsm-away",
        ),
        "token-ambiguous": (
            "cannot tell which token {reference} means",
            "several match",
            "add serial=, model= or slot-id= to the reference",
        ),
        "mechanism": (
            "cannot use the key {reference}",
            "the module does not {operation} with AES-GCM and an initialisation vector of the "
            "caller's ({error})",
            "use a key that may encrypt and decrypt, in a token that offers CKM_AES_GCM that "
            "way; some in FIPS mode do not",
        ),
        "key-absent": (
            "cannot find the key {reference}",
            "the token has no secret key of that label and id which this PIN may see",
            "correct the reference; for a node that has never booted, or to go over to it with "
            "`novacron keys rotate --master --to`, make the key with "
            "`novacron keys init --to '{reference}'`",
        ),
        "key-ambiguous": (
            "cannot tell which key {reference} means",
            "several match",
            "add id= to the reference, or remove those that are of no use",
        ),
        "key-exists": (
            "refusing to make the key {reference}",
            "the token has one of that name, and what it has sealed would be lost with it",
            "use it as it is, or choose another label",
        ),
        "key-readable": (
            "refusing the key {reference}",
            "the module gives its value out in the clear (CKA_SENSITIVE is false)",
            "make one that stays inside with `novacron keys init --to pkcs11:…`",
        ),
        "key-kind": (
            "cannot use the key {reference}",
            "it is no AES key of 256 bits (bits: {bits})",
            "make one with `novacron keys init --to pkcs11:…`",
        ),
    },
}
