"""Reads a person's name and groups from the claims of an identity provider."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Mapping
from typing import Final

from novacron.api.logins.errors import NoAccessError

MAX_GROUP_CHARS: Final = 256
MAX_GROUPS_PER_USER: Final = 200
_OTHER_NAME_CLAIMS: Final = ("email", "upn", "unique_name", "sub")  # AD FS has the middle two.

Claims = Mapping[str, object]


def find_claim(claims: Claims, name: str) -> object:
    """Return the claim *name* or None. Dots lead into objects, whose own names may have dots too."""
    if name in claims:
        return claims[name]
    for dot in re.finditer(r"\.", name):
        inner = claims.get(name[: dot.start()])
        if isinstance(inner, dict) and (found := find_claim(inner, name[dot.end() :])) is not None:
            return found
    return None


def user_names(claims: Claims, name_claim: str) -> list[str]:
    """Return what the person may be called, the best first. A name can be empty."""
    found = (find_claim(claims, name) for name in (name_claim, *_OTHER_NAME_CLAIMS))
    return [plain_name(str(one)) for one in found if one]


def plain_name(claimed: str) -> str:
    plain = unicodedata.normalize("NFKD", claimed).encode("ascii", "ignore").decode().lower()
    return re.sub(r"[^a-z0-9._@+-]+", "-", plain).lstrip("._@+-")[:64]


def group_claims(claims: Claims, setting: str) -> list[str]:
    """Return the claims that *setting* names. Commas separate them, unless one has that name."""
    if setting in claims or find_claim(claims, setting) is not None:
        return [setting]
    return [name for part in setting.split(",") if (name := part.strip())] or [setting]


def groups_of(claims: Claims, setting: str) -> set[str]:
    """Return the groups in the claims that *setting* names."""
    names = group_claims(claims, setting)
    if _doubt_about_email(claims, names):
        names = [name for name in names if name != "email"]
    found = (group for name in names for group in _members(find_claim(claims, name)))
    return {group for group in found if isinstance(group, str) and is_group_name(group)}


def _members(claim: object) -> Iterable[object]:
    if isinstance(claim, dict):  # Zitadel maps each role to the organizations that grant it.
        return [name for name, value in claim.items() if value]
    return claim if isinstance(claim, list) else [claim]


def is_group_name(name: str) -> bool:
    unusable = any(unicodedata.category(char) in ("Cc", "Cs") for char in name)
    return 0 < len(name) <= MAX_GROUP_CHARS and not unusable


def _doubt_about_email(claims: Claims, names: list[str]) -> str:
    """Return why the person's address must not count as a group; empty if it may."""
    if "email" not in names or "email" not in claims:
        return ""
    # Some providers send the value as text, and Entra ID sends none.
    if str(claims.get("email_verified", True)).lower() != "true":
        return "the provider has not verified the e-mail address"
    # Anybody can open a private Google account with a company's address, and keeps it on leaving.
    if "hd" in names and not claims.get("hd"):
        return "the account belongs to no Google Workspace domain, so its address does not count"
    return ""


def explain_missing_groups(
    user: str, claims: Claims, setting: str, userinfo_failure: str
) -> NoAccessError | None:
    """Return the refusal of a person without a role, if mapping a group would not help them."""
    names, what = group_claims(claims, setting), f"{user} has no access"
    if doubt := _doubt_about_email(claims, names):
        return NoAccessError(
            what, why=doubt, remedy="log in with an account that your organization manages"
        )
    if any(find_claim(claims, name) is not None for name in names):
        return None
    elsewhere = claims.get("_claim_names")
    if claims.get("hasgroups") or (isinstance(elsewhere, dict) and elsewhere.keys() & set(names)):
        return NoAccessError(
            what,
            why="the provider left the groups out, because there are too many (Entra ID sends at most 200)",
            remedy="at the provider, have the claim list only the groups that are assigned to the application",
        )
    refused = f", and refused userinfo with {userinfo_failure}" if userinfo_failure else ""
    return NoAccessError(
        what,
        why=f"the provider sent no claim {setting}{refused} (groups: none)",
        remedy="join a group at the provider; an administrator sees the claims with `novacron provider test`, and can choose others with `novacron provider edit`",
    )
