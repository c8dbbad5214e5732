"""The second factor of a local user: TOTP codes (RFC 6238), and recovery codes in their place."""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import secrets
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.hotp import HOTP

STEP_SECONDS: Final = 30
RECOVERY_CODES: Final = 10


def totp_step(secret: str, code: str, now: float) -> int | None:
    """Return the time step in which the base32 *secret* gives *code*, if that is next to *now*."""
    generator = HOTP(base64.b32decode(secret), 6, SHA1())
    typed, current = _normalize(code), int(now // STEP_SECONDS)
    steps = range(current - 1, current + 2)
    matching = [step for step in steps if hmac.compare_digest(generator.generate(step), typed)]
    return max(matching, default=None)


def new_recovery_codes() -> list[str]:
    """Return codes of 80 random bits each, which therefore need no slow hash."""
    codes = (base64.b32encode(secrets.token_bytes(10)).decode() for _ in range(RECOVERY_CODES))
    return ["-".join(re.findall("....", code.lower())) for code in codes]


def hash_recovery_code(code: str) -> str:
    return hashlib.sha256(_normalize(code)).hexdigest()


def _normalize(code: str) -> bytes:
    return re.sub(r"[\s-]", "", code).lower().encode()
