"""Logins on three voters, whose state is in etcd."""

from __future__ import annotations

import json
from pathlib import Path

import httpx

from tests.api.logins.people import PASSWORD
from tests.integration.two_nodes import LocalNode, local_nodes, start_both
from tests.waiting import wait_until


def call(node: LocalNode, route: str, token: str = "", /, **body: str) -> httpx.Response:
    method, path = route.split()
    return httpx.request(
        method,
        f"http://127.0.0.1:{node.ports['api']}/api/v1{path}",
        json=body or None,
        headers={"authorization": f"Bearer {token}"} if token else {},
        timeout=120,
        trust_env=False,
        verify=False,  # Plain HTTP, and loading the host's CAs is slow.
    )


def test_one_voter_counts_all_guesses_and_logins_outlast_the_quorum(tmp_path: Path) -> None:
    with local_nodes(tmp_path, "a", "b", "c") as nodes:
        nodes[0].settings["dwcp.ass.founder"] = "true"
        for node in nodes:
            node.settings |= {"dwcp.ass.port": "0", "api.rate_limit": "10000"}
        for node in nodes[1:]:
            node.settings["network.seeds"] = json.dumps([nodes[0].peer])
        start_both(*nodes)

        def votes(node: LocalNode) -> bool:
            rows = [(row["role"], row["state"]) for row in node.ask("cluster")["voters"]]
            others = [one for one in nodes if one is not node]
            return rows == [("voter", "serves")] * 3 and all(map(node.has_session, others))

        wait_until(lambda: all(map(votes, nodes)), every=0.5)
        first, second, last = sorted(nodes, key=lambda node: node.id)
        admin = (last.data / "secrets/admin.token").read_text().strip()
        added = call(last, "POST /users", admin, name="ada", role="admin", password=PASSWORD)
        assert added.is_success, added.text
        wait_until(lambda: all(node.ask("login")["password"] for node in nodes))

        def log_in(node: LocalNode, user: str = "ada") -> httpx.Response:
            return call(node, "POST /login/password", user=user, password=PASSWORD)

        statuses = [log_in(node, "nobody").status_code for node in (first, second, last)]
        assert statuses == [403] * 3
        refusals = first.ask("audit?action=login.password")["records"]
        assert {one["actor"] for one in refusals} == {"anonymous"}
        assert len(refusals) == 3

        first.kill()
        # Until the others have elected a leader, and have noticed that the first is gone.
        token = wait_until(lambda: log_in(last).json().get("token"), every=0.5)
        assert call(second, "GET /whoami", token).json()["name"] == "ada"
        assert call(last, "GET /whoami", token).json()["name"] == "ada"

        second.kill()
        wait_until(lambda: "without a quorum" in log_in(last).json().get("detail", ""), every=0.5)
        assert call(last, "GET /vms", token).status_code == 200
