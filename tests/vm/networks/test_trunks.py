"""Lists of VLAN ids, as people type them."""

import pytest

from novacron.vm.networks.trunks import normalize_trunk


@pytest.mark.parametrize(
    ("typed", "normal"),
    [
        ("10", "10"),
        (" 30, 010;20 - 29\r\n", "10,20-30"),
        ("5 6\t7,", "5-7"),
        ("10\N{EN DASH}12,11-14", "10-14"),
        ("ALL", "1-4094"),
        ("None", ""),
        ("", ""),
    ],
)
def test_a_list_has_one_normal_form(typed, normal):
    assert normalize_trunk(typed) == normalize_trunk(normal) == normal


@pytest.mark.parametrize(
    ("typed", "cause"),
    [
        ("0", "out of range"),
        ("1-4095", "out of range"),
        ("20-10", "reversed"),
        ("10-", "no VLAN id"),
        ("1.5", "no VLAN id"),
        ("10,none", "no VLAN id"),
        ("1," * 501, "characters"),
    ],
)
def test_a_faulty_list_is_refused_with_the_cause(typed, cause):
    with pytest.raises(ValueError, match=cause):
        normalize_trunk(typed)
