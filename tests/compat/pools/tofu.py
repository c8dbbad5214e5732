"""The stored OpenTofu state. As a program, it boots the stored nodes and says what a plan would do.

Run within :mod:`tests.compat.enclosure`: ``python -m tests.compat.pools.tofu EXPECTED.json``.
"""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

from bench.tofu import Tofu
from tests.compat.enclosure import ROOT
from tests.compat.pools.cluster import connected_nodes, start_cluster
from tests.compat.stored_nodes import Known, StoredNode
from tests.compat.vms.cluster import running
from tests.compat.vms.guest import build_image
from tests.waiting import DEADLINE

WORKSPACE = ROOT / "tofu"
STORED_FILES = tuple(f"tofu/{name}" for name in ("main.tf", "own.raw", "terraform.tfstate"))
"""The rest of the workspace names the checkout and its provider."""

_PASSWORD = "opens nothing else"


def apply_configuration(node: StoredNode) -> str:
    """Applies main.tf, and returns the provider's token."""
    token = node.run("token", "create", "tofu", "--role=admin", "--cluster")
    status, answer = node.call("POST", "users", {"name": "ada", "password": _PASSWORD})
    assert status < 300, answer
    (password := ROOT / "safe.password").write_text(f"{_PASSWORD}\n")
    node.run("backup", "target", "add", "safe", str(ROOT / "safe"), f"--password-file={password}")
    tofu = _open(node, token)
    shutil.copy(Path(__file__).with_name("main.tf"), WORKSPACE)
    build_image(WORKSPACE / "own.raw")
    tofu.run("apply", "-auto-approve")
    return token


def plan(token: str) -> Known:
    with connected_nodes() as (a, b, c):
        start_cluster(a, b, c)
        running(c, "web")
        tofu = _open(a, token)
        printed = tofu.run("plan", "-out=plan")
        changes = tofu.json("show", "plan")["resource_changes"]
    return {
        "printed": printed,
        "actions": {one["address"]: one["change"]["actions"] for one in changes},
    }


def _open(node: StoredNode, token: str) -> Tofu:
    variables = {
        "NOVACRON_ENDPOINTS": node.addresses["rest"],
        "NOVACRON_CA_FILE": str(node.data / "pki" / "ca.pem"),
        "NOVACRON_TOKEN": token,
    }
    return Tofu(WORKSPACE, variables, 2 * DEADLINE)


if __name__ == "__main__":
    print(json.dumps(plan(json.loads(Path(sys.argv[1]).read_text())["made"]["token"])))
