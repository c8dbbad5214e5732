"""Models are trained, swapped and damaged on a real node."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.integration.two_nodes import Pair

pytestmark = pytest.mark.slow


def test_a_model_is_trained_promoted_damaged_and_rolled_back(stopped: Pair, tmp_path: Path) -> None:
    node, _ = stopped
    node.start()
    assert node.run("ml").count("active") == 2
    assert "CC BY 4.0" in node.run("ml", "show", "Lifetimes")
    assert "has no version 7" in node.run("ml", "promote", "lifetimes", "7", fails=1)
    assert "found 0" in node.run("ml", "train", "bandwidth", fails=1)

    chance, trace = random.Random(1), tmp_path / "link.txt"
    trace.write_text("".join(f"{second} {chance.uniform(5, 9):.3f}\n" for second in range(220)))
    for version in "12":
        said = node.run("ml", "train", "bandwidth", "--traces", str(trace))
        assert f"`novacron ml promote bandwidth {version}`" in said
    model = node.json("ml", "show", "bandwidth")
    shipped, first, second = (one["card"]["sha256"] for one in model["versions"])
    assert shipped != first == second
    assert model["version"] == "shipped"
    assert node.run("ml", "promote", "bandwidth", "1") == "version 1 of bandwidth is in use\n"
    assert "version 2" in node.run("ml", "promote", "bandwidth")

    node.kill()
    (node.data / "models" / "bandwidth" / "2.npz").write_bytes(b"")
    node.start()
    assert "corrupt" in node.run("ml", "show", "bandwidth", "2")
    assert node.json("ml", "show", "bandwidth")["version"] == "1"
    assert node.json("status")["state"] == "ready"
    assert "cannot use version 2" in node.run("status")
    assert "version 1" in node.run("ml", "rollback", "bandwidth")
