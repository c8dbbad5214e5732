"""The processor that guests see."""

import pytest

from novacron.orchestration.frame.requests import CreateVm
from novacron.placement.processors import (
    AUTO,
    BASE,
    LEVELS,
    MITIGATIONS,
    expand_model,
    features,
    level_of,
    repair_model,
)

V4, V3 = map(set, LEVELS)
RELEASED_V3 = "Westmere,+avx,+avx2,+bmi1,+bmi2,+f16c,+fma,+abm,+movbe,+xsave"


def test_the_highest_level_that_all_hosts_have():
    assert features(expand_model(AUTO, [V4, V4 | {"amx"}])) == V4
    assert features(expand_model(AUTO, [V4, V3])) == V3


@pytest.mark.parametrize("old", [set(), V3 - {"avx2"}, V4 - {"fma"}])
def test_one_old_host_decides_for_all(old):
    assert expand_model(AUTO, [V4, old, V3]) == BASE
    assert features(BASE) == frozenset()


def test_a_model_is_one_that_qemu_takes():
    assert expand_model(AUTO, [V3]) == f"{RELEASED_V3},xsaveopt=on"


def test_mitigation_flags_are_those_that_all_hosts_have():
    newer = V3 | {"pcid", "spec-ctrl", "ssbd", "md-clear"}
    older = {"pcid", "spec-ctrl", "stibp"}
    assert features(expand_model(AUTO, [newer])) == newer
    assert expand_model(AUTO, [newer, older]) == "Westmere,+pcid,+spec-ctrl"


def test_the_longest_model_fits_a_request_to_a_node_of_any_release():
    model = expand_model(AUTO, [V4 | set(MITIGATIONS)])
    assert len(model) <= 200
    assert CreateVm(name="web", cpu_model=model).cpu_model == model
    assert (features(model), level_of(model)) == (V4 | set(MITIGATIONS), "x86-64-v4")
    assert model.endswith(",xsaveopt=on")
    assert model == repair_model(",+".join((BASE, *LEVELS[0], *MITIGATIONS)))


@pytest.mark.parametrize(
    ("typed", "level", "flags"),
    [
        ("x86-64-v2", "x86-64-v2", {"ssbd"}),
        ("x86-64-v2-AES", "x86-64-v2", {"ssbd"}),
        ("X86_64_V3", "x86-64-v3", V3 | {"ssbd"}),
        ("x86-64-v4,+pcid", "x86-64-v4", V4 | {"ssbd", "pcid"}),
        ("Auto", "x86-64-v3", V3 | {"ssbd"}),
        ("auto,ssbd=off", "x86-64-v3", V3),
    ],
)
def test_levels_are_written_out(typed, level, flags):
    model = expand_model(typed, [V3 | {"ssbd"}])
    assert (model.split(",")[0], level_of(model), features(model)) == (BASE, level, flags)


def test_a_model_of_qemu_stays_as_it_is():
    assert expand_model("Haswell,-hle", [V4 | {"ssbd"}]) == "Haswell,-hle"


@pytest.mark.parametrize(
    ("model", "added"),
    [
        (RELEASED_V3, ",xsaveopt=on"),
        ("Nehalem-IBRS,xsave=on,+avx", ",xsaveopt=on"),
        ("Westmere,+avx2", ",+avx,+xsave,xsaveopt=on"),
        ("Westmere-v2,+avx512vl", ",+avx,+avx512f,+xsave,xsaveopt=on"),
        ("Opteron_G3,+pku", ",+xsave,xsaveopt=on"),
        ("qemu64,+avx", ",+xsave,xsaveopt=on"),
        ("qemu64,+avx,+xsave", ""),
        ("Westmere,+avx,-xsaveopt", ""),
        ("Westmere,+xsave,+fma,-avx", ",xsaveopt=on"),
        ("Westmere,+avx,-xsave", ""),
        ("Westmere,-xsave,+xsave", ""),
        ("Westmere,+xsave,level=11", ""),
        ("Westmere,+xsave,+xsaveopt", ""),
        ("Westmere,+pcid,avx=off", ""),
        ("Icelake-Server,+xsave,+avx2", ""),
        ("host", ""),
        ("", ""),
    ],
)
def test_a_repair_adds_what_the_flags_need_and_keeps_what_the_operator_set(model, added):
    assert repair_model(model) == repair_model(model + added) == model + added
