"""Benchmark the web page: first load with an empty cache, and showing, sorting and searching 10,000 VMs."""

from __future__ import annotations

import tempfile
from pathlib import Path
from statistics import median

from bench.browser import Browser, launch_chromium
from bench.harness import Figures
from bench.nodes.node import BootedNode

# Records, on the browser's clock, when the first frame with the view is drawn.
_STOPWATCH = """
new MutationObserver(() => document.querySelector('.view') &&
    requestAnimationFrame(() => setTimeout(() => window.shownAt ??= performance.now()))
).observe(document, {childList: true, subtree: true})
"""
_TRANSFER_SIZE_SCRIPT = (
    "performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0)"
)

_OPEN_VM_LIST = """{
    window.askedAt = performance.now();
    window.shownAt = null;
    document.querySelector('.view').remove();
    location.hash = '/machines';
}"""
_TIMED = """new Promise((done) => {{
    const began = performance.now();
    {};
    requestAnimationFrame(() => setTimeout(() => done(performance.now() - began)));
}})"""
_SORT_BY_CPU = (
    "[...document.querySelectorAll('th button')].find((one) => one.innerText === 'CPU').click()"
)
_SEARCH = "Object.assign(document.querySelector('[type=search]'), {value: 'web-77'}).dispatchEvent(new Event('input'))"


def show_fake_vms(browser: Browser, count: int) -> None:
    """Open the VM list with VMs faked in the browser, to measure rendering alone."""
    alike = {"node": "node-a", "cpus": 2, "memory_bytes": 2**31, "image": "debian", "addresses": []}
    vms = [
        {"id": f"id-{n}", "name": f"web-{n}", "state": "running" if n % 7 else "stopped", **alike}
        for n in range(count)
    ]
    usage = [
        {"id": vm["id"], "cpu_percent": 200 * n / count, "guest_memory_bytes": 2**30 - n * 2**16}
        for n, vm in enumerate(vms)
    ]
    browser.mock_response("/cluster/usage", {"vms": usage, "missing_nodes": []})
    browser.mock_response("/cluster/vms", {"vms": vms, "elsewhere": [], "nodes": []})
    browser.evaluate(_OPEN_VM_LIST)
    browser.wait_for_text(f"of {count}")


def measure_page(runs: int = 7) -> Figures:
    """Measure median page load time and bytes transferred, including headers and API calls."""
    sizes, seconds, many, sorts, searches = [], [], [], [], []
    with (
        tempfile.TemporaryDirectory(prefix="novacron-bench-", ignore_cleanup_errors=True) as name,
        BootedNode(Path(name, "data")) as node,
        launch_chromium(Path(name, "browser")) as browser,
    ):
        url = f"http://{node.address('rest')}/"
        browser.log_in(url, (node.data_dir / "secrets/admin.token").read_text().strip())
        browser.send_command("Page.addScriptToEvaluateOnNewDocument", source=_STOPWATCH)
        for _ in range(runs):
            browser.open("about:blank")
            browser.wait("!window.shownAt")
            browser.send_command("Network.clearBrowserCache")
            browser.open(url)
            seconds.append(browser.wait("window.shownAt") / 1000)
            sizes.append(browser.evaluate(_TRANSFER_SIZE_SCRIPT))
            show_fake_vms(browser, 10_000)
            many.append(browser.wait("shownAt && shownAt - askedAt") / 1000)
            sorts.append(browser.evaluate(_TIMED.format(_SORT_BY_CPU)) / 1000)
            searches.append(browser.evaluate(_TIMED.format(_SEARCH)) / 1000)
    return {
        "bytes": median(sizes),
        "seconds": round(median(seconds), 3),
        "ten_thousand_vms_seconds": round(median(many), 3),
        "sort_seconds": round(median(sorts), 3),
        "search_seconds": round(median(searches), 3),
    }
