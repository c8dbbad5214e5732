"""Groups and names as providers report them."""

from __future__ import annotations

import pytest

from novacron.api.logins.claims import explain_missing_groups, groups_of, user_names


@pytest.mark.parametrize(
    ("claims", "setting", "groups"),
    [
        ({"g": {"a": {"1": "x"}, "b": True, "c": False, "d": None}}, "g", {"a", "b"}),
        ({"g": ["a\u00a0b", "", "a\n", "\ud800", "x" * 257, 1, {"a": 1}]}, "g", {"a\u00a0b"}),
        ({"g": "a", "r": ["b"]}, "g, r", {"a", "b"}),
        ({"g,r": "a", "r": ["b"]}, "g,r", {"a"}),
        ({"r": {"vms.example.org": {"roles": ["a"]}}}, "r.vms.example.org.roles", {"a"}),
        ({"r": {"vms": {"roles": ["b"]}, "vms.org": {"roles": ["a"]}}}, "r.vms.org.roles", {"a"}),
        ({"https://x.org/app": {"roles": ["a"]}}, "https://x.org/app.roles", {"a"}),
        ({"r": {"a": {"b": {"g": "x"}}, "a.b": {"g": "y"}}}, "r.a.b.g", {"x"}),
        ({"r": {"cn=a,o=b": {"roles": ["a"]}}}, "r.cn=a,o=b.roles", {"a"}),
        ({"r": {"a.b": {"g": "x"}}, "g": "y"}, "r.a.b.g,g", {"x", "y"}),
        ({"r": {"a.b": {"g": "x"}}}, "r.a.g", set()),
        ({"email": "a@x"}, "email", {"a@x"}),
        ({"email": "a@x", "email_verified": "true"}, "email", {"a@x"}),
        ({"email": "a@x", "email_verified": "false"}, "email,email", set()),
        ({"email": "a@x", "email_verified": True}, "email,hd", set()),
        ({"email": "a@x", "email_verified": True, "hd": "x"}, "email,hd", {"a@x", "x"}),
    ],
)
def test_groups(claims: dict[str, object], setting: str, groups: set[str]) -> None:
    assert groups_of(claims, setting) == groups


def test_a_name_falls_back_to_the_address_the_upn_and_the_subject() -> None:
    claims = {"sub": "1", "upn": "Zo\u00eb@X", "email": "a@x", "nick": ""}
    assert user_names(claims, "nick") == ["a@x", "zoe@x", "1"]
    assert user_names({"https://x.org/app": {"nick": "Zo"}}, "https://x.org/app.nick") == ["zo"]


def test_only_a_claim_that_is_left_out_for_its_size_is_explained_so() -> None:
    def why(**claims: object) -> str | None:
        refusal = explain_missing_groups("ada", claims, "groups", "")
        return refusal and refusal.why

    assert why(groups=["a"], _claim_names={"groups": "src1"}) is None
    assert "too many" in why(hasgroups=True)
    assert "sent no claim groups" in why(_claim_names={"address": "src1"})
