"""The doctor's check of the directory, as this node reaches it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning

if TYPE_CHECKING:
    from novacron import responses

_TEST: Final = "novacron directory test"
_MEANWHILE: Final = "open logins and tokens stay valid, also of people who have been disabled"


def judge(result: responses.DirectoryTest, older: Sequence[str], *, is_voter: bool) -> Finding:
    """*older* names the nodes whose release has no directory."""
    broken = [one for one in result["servers"] if one["problem"]]
    causes = "; ".join(f"{one['url']}: {one['problem']}" for one in broken)
    remedy = (broken[0]["remedy"] if broken else result["remedy"]) or ""
    if len(broken) == len(result["servers"]):
        if not is_voter:
            summary = f"this node cannot use the directory, which only voters need to: {causes}"
            return warning("directory.unusable", summary, remedy, _TEST)
        summary = f"this voter cannot use the directory: {causes}; {_MEANWHILE}"
        return failed("directory.unusable", summary, remedy, _TEST)
    if result["problem"]:
        summary = f"users cannot be rechecked, and keep their access: {result['problem']}"
        return failed("directory.incomplete", summary, result["remedy"] or "", _TEST)
    if older:
        summary = f"the release on {', '.join(older)} refuses the people of the directory"
        return warning("directory.older_nodes", summary, "upgrade these nodes", "novacron nodes")
    if broken:
        return warning("directory.server_down", causes, remedy, _TEST)
    return ok(f"{result['kind']} at {', '.join(one['url'] for one in result['servers'])}")
