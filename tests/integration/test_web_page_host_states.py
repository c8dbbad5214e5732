"""What the page says of a host in states that are slow to set up."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest

from bench.browser import Browser
from novacron.orchestration.host.failover_waits import Wait
from tests.integration.test_web_page import open_browser
from tests.integration.test_web_page_hosts import log_in, machines

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    root = tmp_path_factory.mktemp("states")
    with machines(root, "node-a") as (node,), open_browser(tmp_path_factory.mktemp("b")) as browser:
        node.start()
        browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        log_in(browser, node)
        yield browser


def rendered(page: Browser, module: str, content: str) -> str:
    """Return the text of *content*, an expression that may use `part` and the real `node`."""
    text: str = page.evaluate(f"""(async () => {{
        const load = (name) => import(`./web/parts/${{name}}.js`);
        const [{{ h }}, {{ get }}, part] = await Promise.all(['dom', 'api', {module!r}].map(load));
        const [node] = (await get('/cluster/nodes')).nodes;
        return h('div', {{}}, {content}).textContent;
    }})()""")
    return text


def test_a_drained_host_that_keeps_a_gateway_is_not_safe_to_reboot(page: Browser) -> None:
    steps = """await (async (tab) => {
        Object.assign(node, {cordoned: true, reason: 'cluster maintain on the web page'});
        const peer = {...node, node_id: 'b', name: 'node-b', reason: ''};
        return tab.render(node, {...await tab.load(node, [node, peer]), checks: []});
    })(part.maintenanceTab())"""
    assert "node-a is safe to reboot" in rendered(page, "host-maintenance", steps)
    page.mock_response("/networks", {"networks": [{"name": "backend", "gateway_node": "node-a"}]})
    text = rendered(page, "host-maintenance", steps)
    assert "node-a is not safe to reboot. It is still the gateway of backend." in text
    assert "Drain for maintenance" in text


def test_the_vms_of_a_lost_host_have_a_button_and_no_command(page: Browser) -> None:
    why = "node-c is unreachable; fail-over is not enabled"
    command = "if node-c is off: novacron vm recover db --on node-b --node-is-off"
    waiting = {"name": "db", "node": "node-c", "state": "unknown", "why": f"{why}; {command}"}
    taken = {"id": "2", "name": "web", "node": "node-a", "state": "running", "why": ""}
    listed = {"vms": [taken], "elsewhere": [waiting | {"id": "1", "stranded": True}]}
    lost = {"name": "node-c", "heard_at": 1, "seen_by": [], "taken_vms": {"web": "node-a"}}
    text = rendered(page, "host-down", f"part.downNode(...{json.dumps([lost, listed])})")
    assert f"dbunknown{why}NoneRecover" in text
    assert "webrunningFailed over to node-a" in text


def test_the_quorum_view_shows_what_each_fail_over_waits_for_and_until_when(page: Browser) -> None:
    waits = {"db": Wait("locks", 1_910_000_000.0), "web": Wait("quorum")}
    vms = [
        {"id": name, "name": name, "failover_wait": one.to_json()} for name, one in waits.items()
    ]
    view = f"""await import('./web/views/quorum.js').then(async (module) =>
        module.default().render([await get('/cluster'), {{nodes: []}}, {json.dumps({"vms": vms})}]))"""
    text = rendered(page, "dom", view)
    assert re.search(r"dbthe NFS locks of its former host.*2030.*, or the server frees them", text)
    assert "weba quorummost voters are back" in text
