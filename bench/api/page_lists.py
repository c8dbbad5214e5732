"""Benchmark the web page in Chromium: the list of a node with 1,000 stopped VMs versus one with 50.

The two take turns, and each time ends when the frame with the right rows has been drawn.

`load` begins with the browser's navigation to the list's address, with the page's files cached.
`open` begins with a click on VMs in another view. Both include the request for all VMs.
`filter` begins when `tag:prod` is entered, which a quarter of the VMs have; Select all must then
select them all. `update` begins with another client's change of a VM, and ends when its row shows it.
`promises` is the filter for promises that do not hold, for which the node checks every VM.

`list_1000_to_50`, which should be at most 2, is the worse ratio of `load` + `filter` and `open` + `filter`.
`first_load` has the time and bytes of the overview with an empty cache, and the times to show, sort
and search 10,000 VMs that are faked in the browser.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import sqlite3
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from operator import add
from pathlib import Path
from statistics import median
from typing import Any

from bench.api.page import measure_page
from bench.boot.serving import store_vm
from bench.browser import Browser, launch_chromium
from bench.harness import BenchError, print_progress, run_interleaved
from bench.nodes.loopback_cluster import copy_template
from bench.nodes.node import BootedNode

FEW = 50
WARM_UP_RUNS = 2
TAGS = ("prod", "preprod", "test", "dev")
STEPS = ("load", "open", "filter", "update", "promises")
_QUIET_SECONDS = 1.2
"""The page leaves a second between two lists of 1,000 VMs, and shows a lone event at once."""

# `drawn` resolves, on the browser's clock, after the first frame in which `isShown()` holds.
_STOPWATCH = """
window.drawn = (isShown) => new Promise((resolve) => {
    const observer = new MutationObserver(() => {
        if (!isShown()) return;
        observer.disconnect();
        requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
    });
    observer.observe(document, {childList: true, characterData: true, subtree: true});
});
window.rows = () => document.querySelectorAll('[aria-label^="Select vm-"]').length;
window.enter = (value) => Object.assign(document.querySelector('main [type=search]'), {value}).dispatchEvent(new Event('input'));
drawn(() => rows() > 0).then((at) => window.loadedAt = at);
"""
_TIMED = """{{
    const began = performance.now(), ended = drawn(() => {until});
    {action};
    ended.then((at) => at - began)
}}"""
_EDIT = """fetch('api/v1/vms/vm-0', {{
    method: 'PATCH', headers: {{'content-type': 'application/json'}}, body: '{{"tags": ["prod", "{tag}"]}}'
}})"""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--runs", type=int, default=15, help="turns of each list (default: 15)")
    parser.add_argument(
        "--vms", type=int, default=1000, help="VMs of the longer list (default: 1000)"
    )


@contextlib.contextmanager
def node_with_vms(data_dir: Path, count: int) -> Iterator[BootedNode]:
    """Run a node with the stopped VMs ``vm-0``, ``vm-1``, …, which have the ``TAGS`` in turn."""
    store_vm(data_dir)
    copy_template(data_dir, (f"vm-{number}" for number in range(1, count)))
    with contextlib.closing(sqlite3.connect(data_dir / "vm" / "state.db")) as file, file:
        query = "SELECT id, body FROM record WHERE kind = 'machine'"
        for id, body in file.execute(query).fetchall():
            vm = json.loads(body)
            number = int(vm["name"][3:]) if vm["name"].startswith("vm-") else 0
            vm |= {"name": f"vm-{number}", "tags": [TAGS[number % len(TAGS)]]}
            change = "UPDATE record SET name = ?, body = ? WHERE kind = 'machine' AND id = ?"
            file.execute(change, (vm["name"], json.dumps(vm), id))
    with BootedNode(data_dir, "--set", "vm.reserved_disk_bytes=0") as node:
        node.wait_all_loaded()
        yield node


class _List:
    def __init__(self, browser: Browser, node: BootedNode, count: int) -> None:
        self._browser, self._count = browser, count
        self._url = f"http://{node.address('rest')}/"
        self._samples: dict[str, list[float]] = defaultdict(list)
        browser.resize(1440, 900)
        browser.log_in(self._url, (node.data_dir / "secrets/admin.token").read_text().strip())
        browser.send_command("Page.addScriptToEvaluateOnNewDocument", source=_STOPWATCH)
        self._leave()

    def _leave(self) -> None:
        """An open page would poll during the other's turn."""
        self._browser.open("about:blank")
        self._browser.wait("location.href === 'about:blank'")

    def _time(self, step: str, action: str, until: str) -> None:
        script = _TIMED.format(action=action, until=until)
        self._samples[step].append(self._browser.evaluate(script))

    def _require_selection_of(self, count: int) -> None:
        self._browser.click("Select all")
        if (found := self._browser.text(".selection span")) != f"{count} selected":
            raise BenchError(f"Select all has {found} instead of {count}")

    def run(self) -> None:
        browser, tagged = self._browser, len(range(0, self._count, len(TAGS)))
        browser.open(f"{self._url}#/machines")
        self._samples["load"].append(browser.wait("window.loadedAt"))
        self._require_selection_of(self._count)
        browser.click("Tokens", "nav")
        browser.wait_for_text("Tokens", ".view h1")
        self._time("open", "document.querySelector('nav [href=\"#/machines\"]').click()", "rows()")
        counted = f"document.querySelector('.list-tools small').textContent === '{tagged} of {self._count}'"
        self._time("filter", "enter('tag:prod')", counted)
        self._require_selection_of(tagged)
        time.sleep(_QUIET_SECONDS)
        tag = f"run-{len(self._samples['update'])}"
        is_updated = f"document.querySelector('tbody tr').textContent.includes('{tag}')"
        self._time("update", _EDIT.format(tag=tag), is_updated)
        is_checked = "document.querySelector('main').textContent.includes('No matches')"
        self._time("promises", "enter('promise:broken')", is_checked)
        self._leave()

    def median_ms(self, step: str) -> float:
        return median(self._samples[step][WARM_UP_RUNS:])

    def filtered_after_ms(self, step: str) -> float:
        both = list(map(add, self._samples[step], self._samples["filter"]))
        return float(median(both[WARM_UP_RUNS:]))


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.runs < 1 or args.vms < FEW:
        raise BenchError(f"--runs must be at least 1 and --vms at least {FEW}")
    with contextlib.ExitStack() as stack:
        work = tempfile.TemporaryDirectory(prefix="novacron-page-", ignore_cleanup_errors=True)
        root = Path(stack.enter_context(work))
        lists = []
        for name, count in (("few", FEW), ("many", args.vms)):
            print_progress(f"a node with {count} VMs\n")
            node = stack.enter_context(node_with_vms(root / name / "data", count))
            browser = stack.enter_context(launch_chromium(root / name / "browser"))
            lists.append(_List(browser, node, count))
        few, many = lists
        run_interleaved(
            [few.run, many.run],
            args.runs,
            WARM_UP_RUNS,
            lambda done, of: print_progress(f"\r{done} of {of}"),
        )
        print_progress("\n")
    ratios = [many.filtered_after_ms(one) / few.filtered_after_ms(one) for one in ("load", "open")]
    return {
        "vms": args.vms,
        "runs": args.runs,
        "few_ms": {step: round(few.median_ms(step), 1) for step in STEPS},
        "many_ms": {step: round(many.median_ms(step), 1) for step in STEPS},
        _ratio_key(args.vms): round(max(ratios), 3),
        "first_load": measure_page(min(args.runs, 7)),
    }


def _ratio_key(vms: int) -> str:
    return f"list_{vms}_to_{FEW}"


def as_text(result: dict[str, Any]) -> str:
    few, many, key = result["few_ms"], result["many_ms"], _ratio_key(result["vms"])
    return "\n".join(
        [
            f"{'ms':<10}{FEW:>8}{result['vms']:>8}   ratio",
            *(f"{s:<10}{few[s]:8.1f}{many[s]:8.1f}{many[s] / few[s]:8.2f}" for s in STEPS),
            f"{key} {result[key]:.2f} (medians of {result['runs']})",
            *(f"first_load.{name} {value}" for name, value in result["first_load"].items()),
        ]
    )


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axis = subplots(1, 1, width=7.0, height=3.2)
    for shift, count, key in ((-0.2, FEW, "few_ms"), (0.2, result["vms"], "many_ms")):
        places = [number + shift for number in range(len(STEPS))]
        axis.barh(places, [result[key][step] for step in STEPS], height=0.4, label=f"{count} VMs")
    axis.set_yticks(range(len(STEPS)), STEPS)
    axis.set_xlabel("milliseconds")
    axis.legend()
    save(figure, path, result["environment"])
