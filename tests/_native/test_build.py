"""What the compiled module must be, whatever it does."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from novacron._native import _nc
from novacron._native.ffi import ABI_VERSION, ERROR_CLASSES, native
from tests.waiting import DEADLINE


def symbols(*options: str) -> list[str]:
    text = subprocess.run(
        ["nm", "-D", *options, _nc.__file__],
        capture_output=True,
        text=True,
        check=True,
        timeout=DEADLINE,
    ).stdout
    return [line.split()[-1] for line in text.splitlines()]


@pytest.mark.parametrize(
    ("library", "prefixes"),
    [
        ("libibverbs", ("ibv_",)),
        ("libzstd", ("ZSTD_",)),
        ("liblz4", ("LZ4_",)),
        ("libcrypto", ("EVP_", "HMAC", "ERR_", "OPENSSL_", "OpenSSL_", "CRYPTO_")),
    ],
)
def test_no_symbol_has_to_be_there_when_the_module_loads_of(
    library: str, prefixes: tuple[str, ...]
) -> None:
    undefined = symbols("--undefined-only")
    assert "dlopen" in {name.partition("@")[0] for name in undefined}
    assert not [name for name in undefined if name.startswith(prefixes)]


def test_the_module_exports_nothing_but_its_init_function() -> None:
    assert symbols("--defined-only", "--extern-only") == ["PyInit__nc"]


def test_the_module_keeps_to_the_stable_abi_of_python() -> None:
    assert _nc.__file__.endswith(".abi3.so")


def test_the_module_needs_no_library_of_rdma_cryptography_or_compression() -> None:
    text = subprocess.run(
        ["readelf", "-d", _nc.__file__],
        capture_output=True,
        text=True,
        check=True,
        timeout=DEADLINE,
    ).stdout
    needed = re.findall(r"\(NEEDED\).*\[(.*)\]", text)
    assert needed
    assert not [name for name in needed if re.search("ibverbs|rdma|crypto|ssl|zstd|lz4", name)]


def test_cffi_and_the_compiler_agree_on_the_layout_of_every_struct(repository: Path) -> None:
    # cffi compares the layouts when a struct is first used, not when the module is built.
    ffi = native().ffi
    headers = "".join(path.read_text() for path in repository.glob("native/include/*.h"))
    complete = [name for name in ffi.list_types()[1] if f"struct {name} {{" in headers]
    assert "nc_amst_source" in complete
    for name in complete:
        ffi.new(f"struct {name} *")


def test_every_c_name_that_python_uses_is_declared(repository: Path) -> None:
    used = {
        name
        for path in (repository / "novacron").rglob("*.py")
        for name in re.findall(r"\blib\.((?:nc|NC)_\w+)", path.read_text())
    }
    assert "nc_amst_send" in used
    assert used <= set(dir(native().lib))


def test_every_error_code_of_the_table_has_a_class() -> None:
    loaded = native()
    names = {loaded.text(loaded.lib.nc_err_name(code)) for code in range(loaded.lib.nc_err_count())}
    assert names == {"OK", *ERROR_CLASSES}


def test_the_interface_number_is_the_same_on_both_sides(repository: Path) -> None:
    header = (repository / "native" / "include" / "nc_err.h").read_text()
    assert f"#define NC_ABI {ABI_VERSION}\n" in header
    assert native().lib.nc_abi() == ABI_VERSION
