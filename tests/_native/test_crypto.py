from __future__ import annotations

import ctypes.util
import os
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from novacron._native.ffi import NativeIntegrityError, NativeInvalidError
from tests._native import bindings
from tests._native.bindings import c
from tests.dwcp.amst import reference
from tests.waiting import DEADLINE

PRINT_VERSION = (
    "from novacron._native.ffi import native; c = native()\n"
    "c.call('load', c.lib.nc_crypto_load, c.ffi.NULL); print(c.text(c.lib.nc_crypto_version()))"
)
KEY = st.binary(min_size=32, max_size=32)
IV = st.binary(min_size=12, max_size=12)
SEQUENCE = st.integers(0, 2**64 - 1)
DATA = st.binary(max_size=300)


def test_the_library_says_which_one_it_is() -> None:
    # Later calls keep what was loaded, whatever they name.
    for library in (c.ffi.NULL, b"libnonesuch.so.9"):
        c.call("load", c.lib.nc_crypto_load, library)
        assert c.text(c.lib.nc_crypto_version()).startswith("OpenSSL ")


@pytest.mark.parametrize(
    ("library", "fault", "reason"),
    [
        ("libnonesuch.so.9", "", "libnonesuch.so.9"),
        ("fake", "cipher", "AES-256-GCM of Fake 1.0 failed its self-test"),
        ("fake", "tag", "AES-256-GCM of Fake 1.0 failed its self-test"),
        ("fake", "hash", "HMAC-SHA256 of Fake 1.0 failed its self-test"),
    ],
)
def test_a_library_that_is_missing_or_computes_wrongly_is_unavailable(
    library: str, fault: str, reason: str, fake_crypto: str
) -> None:
    # In a process of its own: in this one a library may have been loaded already.
    code = (
        "import sys; from novacron._native import ffi; c = ffi.native()\n"
        "try: c.call('load', c.lib.nc_crypto_load, sys.argv[1].encode())\n"
        "except ffi.NativeUnavailableError as exc: print(exc)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code, fake_crypto if library == "fake" else library],
        env={**os.environ, "FAKE_CRYPTO": fault, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        check=True,
        timeout=DEADLINE,
    )
    assert reason in done.stdout


def test_a_machine_with_only_a_newer_openssl_has_a_library(tmp_path: Path) -> None:
    """What this machine has, found as ``libcrypto.so.4`` while there is no usable ``.3``."""
    (tmp_path / "libcrypto.so.3").write_bytes(b"")
    here = ctypes.util.find_library("crypto")
    assert here is not None
    code = "import os, sys; print([p for p in open('/proc/self/maps') if 'libcrypto' in p][0].split()[-1])"
    path = subprocess.run(
        [sys.executable, "-c", f"import ctypes; ctypes.CDLL({here!r}); {code}"],
        capture_output=True,
        text=True,
        check=True,
        timeout=DEADLINE,
    ).stdout.strip()
    (tmp_path / "libcrypto.so.4").symlink_to(path)
    done = subprocess.run(
        [sys.executable, "-c", PRINT_VERSION],
        env={
            **os.environ,
            "LD_LIBRARY_PATH": str(tmp_path),
            "PYTHONPATH": os.pathsep.join(sys.path),
        },
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )
    assert done.stdout.startswith("OpenSSL "), done.stderr


@given(KEY, IV, SEQUENCE, DATA, DATA)
def test_what_is_sealed_is_what_another_implementation_seals(
    key: bytes, iv: bytes, sequence: int, aad: bytes, data: bytes
) -> None:
    other = AESGCM(key)
    nonce = reference.nonce(iv, sequence)
    with bindings.Aead(key, iv, seal=True) as sealer, bindings.Aead(key, iv, seal=False) as opener:
        sealed, tag = sealer.seal(sequence, aad, data)
        assert sealed + tag == other.encrypt(nonce, data, aad)
        assert opener.unseal(sequence, aad, sealed, tag) == data


@given(KEY, IV, DATA, DATA, st.data())
def test_both_implementations_refuse_what_was_changed(
    key: bytes, iv: bytes, aad: bytes, data: bytes, choice: st.DataObject
) -> None:
    whole = bytearray(AESGCM(key).encrypt(reference.nonce(iv, 5), data, aad))
    bit = choice.draw(st.integers(0, 8 * len(whole) - 1))
    whole[bit // 8] ^= 1 << bit % 8
    with pytest.raises(InvalidTag):
        AESGCM(key).decrypt(reference.nonce(iv, 5), bytes(whole), aad)
    with (
        bindings.Aead(key, iv, seal=False) as opener,
        pytest.raises(NativeIntegrityError),
    ):
        opener.unseal(5, aad, whole[:-16], whole[-16:])


@given(DATA, DATA, st.binary(max_size=256), st.integers(0, 8160))
def test_keys_are_derived_as_the_standard_library_derives_them(
    salt: bytes, material: bytes, info: bytes, size: int
) -> None:
    secret = bindings.hkdf_extract(salt, material)
    assert secret == reference.extract(salt, material)
    assert bindings.hkdf_expand(secret, info, size) == reference.expand(secret, info, size)


def test_what_has_another_size_is_refused() -> None:
    with pytest.raises(NativeInvalidError, match="cannot derive a key"):
        bindings.hkdf_expand(bytes(32), bytes(257), 1)
    with pytest.raises(NativeInvalidError, match="cannot derive a key"):
        bindings.hkdf_expand(bytes(32), b"", 8161)


def test_a_cipher_works_in_one_direction() -> None:
    with bindings.Aead(bytes(32), bytes(12), seal=True) as sealer:
        sealed, tag = sealer.seal(0, b"", b"x")
        with pytest.raises(NativeInvalidError, match="the other direction"):
            sealer.unseal(0, b"", sealed, tag)
