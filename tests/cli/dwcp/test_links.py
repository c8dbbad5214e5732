"""``novacron links``."""

from tests.cli.node.test_status import at


def test_links_with_and_without_a_band_and_who_shares_them(run, node, rest):
    new = {"name": "c", "state": "idle", "rate_bps": 0, "why": "not yet", "flows": []}
    new |= dict.fromkeys(("band", "expert", "measured_at"))
    flow = {"kind": "move", "name": "web", "rate_bps": 1024, "held_bps": 2048}
    full = new | {"name": "b", "state": "full", "rate_bps": 5 << 20, "expert": "lstm"}
    full["band"] = {"low_bps": 4 << 20, "high_bps": 6 << 20}
    full["flows"] = [flow | {"floor_bps": 0, "deadline_at": None}]
    rest.by_path["/api/v1/links"] = (200, {"links": [full, new]})
    status, out, _ = run("links", *at(node))
    assert status == 0
    assert "5.0 MiB/s  4.0 to 6.0 MiB/s" in out
    assert "migration of web  1.0 KiB/s  2.0 KiB/s" in out
