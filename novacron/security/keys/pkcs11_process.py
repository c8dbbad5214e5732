"""The child process that loads a PKCS#11 module for :mod:`novacron.security.keys.pkcs11`.

It reads one JSON request from stdin, writes one JSON response to stdout, and exits. For fast
startup it runs without the site module and imports nothing from this package.
"""

from __future__ import annotations

import base64
import json
import os
import signal
import sys
from typing import Any

_PROBE_BYTES = 32


class RequestError(Exception):
    """A failed PKCS#11 request; ``pkcs11_failures.py`` has the message for each kind."""

    def __init__(self, kind: str, **details: Any) -> None:
        super().__init__(kind)
        self.response = {"failed": kind, **details}


def main() -> int:
    """Read one PKCS#11 request from stdin, write the response to stdout, and exit."""
    # Modules may print to stdout, so reserve it for the response.
    response_fd = os.dup(1)
    os.dup2(2, 1)
    request = json.loads(sys.stdin.buffer.read())
    # End a hung module call even if the parent is no longer there to kill this process.
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_REAL, request["deadline"])
    sys.path[:] = request["path"]
    try:
        response = _handle_pkcs11_request(request)
    except RequestError as refusal:
        response = refusal.response
    data = json.dumps(response).encode()
    while data:
        data = data[os.write(response_fd, data) :]
    sys.stderr.flush()
    # Skip the normal exit, which would call into the module again and might hang.
    os._exit(0)


def _handle_pkcs11_request(request: dict[str, Any]) -> dict[str, Any]:
    try:
        import pkcs11
    except ImportError as exc:
        raise RequestError("binding", detail=str(exc)) from None
    try:
        library = pkcs11.lib(request["module"])
    except pkcs11.PKCS11Error as exc:
        kind = "load" if "while loading" in str(exc) else "initialize"
        raise RequestError(kind, detail=str(exc) or type(exc).__name__) from None
    try:
        session = _open_pkcs11_session(library, request)
        results = [
            _run_pkcs11_operation(session, request, operation)
            for operation in request["operations"]
        ]
        # Report which token accepted the PIN: others may have rejected it.
        return {"results": results, "serial": session.token.serial.decode("utf-8", "replace")}
    except pkcs11.PKCS11Error as exc:
        raise RequestError("error", error=type(exc).__name__, detail=str(exc)) from None


def _open_pkcs11_session(library: Any, request: dict[str, Any]) -> Any:
    from pkcs11 import TokenFlag, exceptions

    token = _find_pkcs11_token(library, request["token"])
    flags = token.flags
    token_details = {"label": token.label, "serial": token.serial.decode("utf-8", "replace")}
    if not flags & TokenFlag.LOGIN_REQUIRED:
        return token.open(rw=request["write"])
    pin = request["pin"]
    if pin is None:
        raise RequestError("pin-needed", **token_details)
    # Leave the final attempt to a human: a wrong PIN here would lock the token.
    if flags & TokenFlag.USER_PIN_LOCKED:
        raise RequestError("pin-locked", **token_details)
    if flags & TokenFlag.USER_PIN_FINAL_TRY:
        raise RequestError("pin-final-try", **token_details)
    if token_details["serial"] in request["refused"]:
        raise RequestError("pin-known-wrong", **token_details)
    if not flags & TokenFlag.USER_PIN_INITIALIZED:
        raise RequestError("pin-not-set", **token_details)
    try:
        return token.open(rw=request["write"], user_pin=pin)
    except (exceptions.PinIncorrect, exceptions.PinInvalid, exceptions.PinLenRange):
        raise RequestError("pin-wrong", **token_details) from None
    except exceptions.PinLocked:
        raise RequestError("pin-locked", **token_details) from None
    except exceptions.PinExpired:
        raise RequestError("pin-expired", **token_details) from None


def _find_pkcs11_token(library: Any, criteria: dict[str, Any]) -> Any:
    from pkcs11 import TokenFlag, exceptions

    found, seen = [], []
    for slot in library.get_slots(token_present=True):
        try:
            token = slot.get_token()
        except (exceptions.TokenNotPresent, exceptions.TokenNotRecognised):
            continue
        if not token.flags & TokenFlag.TOKEN_INITIALIZED:
            continue
        seen.append(token.label)
        facts = {
            "token": token.label,
            "serial": token.serial.decode("utf-8", "replace"),
            "manufacturer": token.manufacturer_id,
            "model": token.model,
            "slot-id": slot.slot_id,
        }
        if all(facts[name] == value for name, value in criteria.items() if value is not None):
            found.append(token)
    if len(found) != 1:
        raise RequestError("token-ambiguous" if found else "token-absent", seen=seen)
    return found[0]


def _find_hsm_keys(session: Any, request: dict[str, Any]) -> list[Any]:
    from pkcs11 import Attribute, ObjectClass

    search: dict[Any, Any] = {Attribute.CLASS: ObjectClass.SECRET_KEY}
    if request["object"] is not None:
        search[Attribute.LABEL] = request["object"]
    if request["id"] is not None:
        search[Attribute.ID] = base64.b64decode(request["id"])
    return list(session.get_objects(search))


def _find_usable_hsm_key(session: Any, request: dict[str, Any]) -> Any:
    from pkcs11 import KeyType

    found = _find_hsm_keys(session, request)
    if len(found) != 1:
        raise RequestError("key-ambiguous" if found else "key-absent", label=session.token.label)
    key = found[0]
    facts = _read_hsm_key_attributes(key)
    if key.key_type != KeyType.AES or facts["bits"] != 256:
        raise RequestError("key-kind", bits=facts["bits"])
    if not facts["sensitive"]:
        raise RequestError("key-readable")
    return key


def _read_hsm_key_attributes(key: Any) -> dict[str, Any]:
    from pkcs11 import Attribute, exceptions

    def read_key_attribute(attribute: Any) -> Any:
        try:
            return key[attribute]
        except (exceptions.AttributeTypeInvalid, exceptions.AttributeSensitive):
            return None

    length = read_key_attribute(Attribute.VALUE_LEN)
    return {
        "bits": None if length is None else length * 8,
        "sensitive": bool(read_key_attribute(Attribute.SENSITIVE)),
        "extractable": bool(read_key_attribute(Attribute.EXTRACTABLE)),
        "never_extractable": bool(read_key_attribute(Attribute.NEVER_EXTRACTABLE)),
        "made_inside": bool(read_key_attribute(Attribute.LOCAL)),
    }


def _run_pkcs11_operation(session: Any, request: dict[str, Any], operation: dict[str, Any]) -> Any:
    from pkcs11 import exceptions

    kind = operation["do"]
    try:
        if kind == "generate":
            return _generate_hsm_key(session, request)
        key = _find_usable_hsm_key(session, request)
        if kind == "describe":
            token = session.token
            return {
                "token": token.label,
                "serial": token.serial.decode("utf-8", "replace"),
                "manufacturer": token.manufacturer_id,
                "model": token.model,
                **_read_hsm_key_attributes(key),
            }
        if kind == "encrypt":
            nonce = os.urandom(12)
            sealed = _aes_gcm(
                key, True, nonce, base64.b64decode(operation["data"]), operation["context"]
            )
            return base64.b64encode(nonce + sealed).decode()
        return _try_decrypt_in_hsm(key, base64.b64decode(operation["data"]), operation["context"])
    except (
        exceptions.MechanismInvalid,
        exceptions.MechanismParamInvalid,
        exceptions.FunctionNotSupported,
        exceptions.KeyTypeInconsistent,
    ) as exc:
        raise RequestError("mechanism", error=type(exc).__name__, operation=kind) from None


def _try_decrypt_in_hsm(key: Any, sealed: bytes, context: str) -> str | None:
    from pkcs11 import PKCS11Error

    try:
        return base64.b64encode(_aes_gcm(key, False, sealed[:12], sealed[12:], context)).decode()
    except PKCS11Error:
        # Modules report a bad tag with codes that can also mean a device fault. A round trip of
        # test data tells the two apart.
        nonce, probe = os.urandom(12), os.urandom(_PROBE_BYTES)
        if (
            _aes_gcm(key, False, nonce, _aes_gcm(key, True, nonce, probe, context), context)
            != probe
        ):
            raise
        return None


def _aes_gcm(key: Any, encrypt: bool, nonce: bytes, data: bytes, context: str) -> bytes:
    from pkcs11 import GCMParams, Mechanism

    method = key.encrypt if encrypt else key.decrypt
    parameters = GCMParams(nonce, context.encode(), 128)
    return bytes(method(data, mechanism=Mechanism.AES_GCM, mechanism_param=parameters))


def _generate_hsm_key(session: Any, request: dict[str, Any]) -> dict[str, Any]:
    from pkcs11 import Attribute, KeyType

    if _find_hsm_keys(session, request):
        raise RequestError("key-exists", label=session.token.label)
    id = base64.b64decode(request["id"]) if request["id"] is not None else os.urandom(8)
    template = {
        Attribute.PRIVATE: True,
        Attribute.SENSITIVE: True,
        Attribute.EXTRACTABLE: False,
        Attribute.MODIFIABLE: False,
        Attribute.ENCRYPT: True,
        Attribute.DECRYPT: True,
        **dict.fromkeys(
            (Attribute.WRAP, Attribute.UNWRAP, Attribute.SIGN, Attribute.VERIFY, Attribute.DERIVE),
            False,
        ),
    }
    key = session.generate_key(
        KeyType.AES, 256, label=request["object"], id=id, store=True, template=template
    )
    return {"id": base64.b64encode(id).decode(), **_read_hsm_key_attributes(key)}


if __name__ == "__main__":
    sys.exit(main())
