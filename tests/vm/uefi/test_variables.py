"""UEFI variable stores are read as the firmware reads them, and their keys are renewed."""

import contextlib
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.vm.devices.secure_boot_status import status_of
from novacron.vm.errors import VmConflictError
from novacron.vm.uefi import keys, templates
from novacron.vm.uefi.variable_store import (
    Variable,
    VariableStoreError,
    read_variables,
    with_variables,
)
from tests.sampling import examples
from tests.vm.uefi.stores import (
    BOOT_ENTRY,
    INSTALLED,
    KEK_2023,
    OF_2011,
    OF_2023,
    changed,
    install_old_package,
    store,
)

FIRST_VARIABLE = 100  # after the headers of the volume and the store
[(NAME, ENTRY)] = BOOT_ENTRY.items()


@pytest.fixture
def add_template(monkeypatch, tmp_path):
    return install_old_package(monkeypatch, tmp_path)


def trust(content):
    return keys.trust_of(read_variables(content))


def test_the_installed_template_has_microsofts_certificates_and_is_rewritten_unchanged():
    content = Path(INSTALLED).read_bytes()
    found = trust(content)
    assert found.enforced
    assert set(OF_2011) <= set(found.certificates)
    assert ("Windows UEFI CA 2023" in found.missing) is (b"Windows UEFI CA 2023" not in content)
    variables = read_variables(content)
    rewritten = with_variables(content, variables.items())
    assert (read_variables(rewritten), len(rewritten)) == (variables, len(content))


@pytest.mark.parametrize(
    ("states", "value"),
    [
        ((0x3C, 0x3F), b"new"),
        ((0x3E, 0x3F), b"new"),
        ((0x3E, 0x7F), b"old"),
        ((0x3F, 0x3E), b"old"),
        ((0x3C, 0x3D), None),
    ],
)
def test_an_interrupted_update_leaves_the_value_that_the_firmware_would_use(states, value):
    log = [(NAME, ENTRY._replace(data=data)) for data in (b"old", b"new")]
    content = bytearray(with_variables(Path(INSTALLED).read_bytes(), log))
    content[FIRST_VARIABLE + 2], content[FIRST_VARIABLE + 84 + 2] = states
    found = read_variables(bytes(content)).get(NAME)
    assert (found and found.data) == value


@settings(max_examples=examples(1000), derandomize=True, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 5000), st.binary(min_size=1, max_size=4)), max_size=8))
def test_whatever_a_guest_writes_is_read_or_reported(damage):
    template = read_variables(Path(INSTALLED).read_bytes())
    content = bytearray(with_variables(Path(INSTALLED).read_bytes(), sorted(template.items())))
    for offset, data in damage:
        content[offset : offset + len(data)] = data
    assert len(status_of("desk", bytes(content)).certificates) <= keys.MAX_CERTIFICATES
    with contextlib.suppress(VariableStoreError):
        assert keys.PK in keys.renewed(template, read_variables(bytes(content)))


@pytest.mark.parametrize("size", [0, 50, 4096])
def test_a_cut_file_is_no_store(size):
    with pytest.raises(VariableStoreError):
        read_variables(Path(INSTALLED).read_bytes()[:size])


def test_a_template_with_the_new_certificates_is_preferred_if_it_fits_the_firmware(add_template):
    newer = store(OF_2023, [KEK_2023])
    for unfit in (newer + bytes(4096), bytes(len(newer))):
        add_template(unfit)
        assert templates.find_template(secure_boot=True).trust.missing == [*OF_2023, KEK_2023]
    add_template(newer)
    assert templates.find_template(secure_boot=True).content == newer
    assert not templates.find_template(secure_boot=False).trust.enforced


def test_a_renewal_adds_certificates_and_keeps_boot_entries_own_keys_and_revocations(add_template):
    revoked = {keys.DBX: ENTRY._replace(data=b"revoked by the guest")}
    old = changed(store([*OF_2011, "Own"], ["KEK 2011"]), BOOT_ENTRY | revoked)
    add_template()
    new = templates.converted(old, secure_boot=True, renew=True)
    assert trust(new) == keys.Trust(True, [*OF_2011, "Own", *OF_2023], [])
    before, after = read_variables(old), read_variables(new)
    assert {name for name in after if after[name] != before[name]} == {keys.DB, keys.KEK}
    assert templates.converted(new, secure_boot=True, renew=True) == new


def test_keys_written_without_secure_boot_are_not_trusted_once_it_is_on(add_template):
    planted = changed(store(["Planted"], []), BOOT_ENTRY)
    on, off = (templates.converted(planted, secure_boot=one) for one in (True, False))
    assert (trust(on).certificates, trust(off).certificates) == (OF_2011, [])
    assert (trust(on).enforced, trust(off).enforced) == (True, False)
    assert read_variables(on)[NAME] == read_variables(off)[NAME] == ENTRY


def test_secure_boot_that_is_off_in_the_firmware_setup_is_reported_and_renewed(add_template):
    off = changed(store(OF_2023, [KEK_2023]), {keys.ENABLED: Variable(3, bytes(28), b"\0")})
    assert "switched off" in status_of("desk", off).warning()
    assert not status_of("desk", templates.converted(off, secure_boot=True, renew=True)).warning()


def test_variables_that_leave_no_room_for_the_keys_are_refused(add_template):
    full = with_variables(store([], []), [(NAME, ENTRY._replace(data=bytes(261_000)))])
    with pytest.raises(VmConflictError):
        templates.converted(full, secure_boot=True)
