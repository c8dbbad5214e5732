"""Benchmark a node's REST, gRPC and events against the bare libraries.

h2load requests a node's version with a token and without TLS, 16 calls at once: over 16 connections
for REST, over one for gRPC. `bare` is h11 or h2 alone, encoding the same answer. Both servers stay
up, with one warm-up round. `cpu_ratio_to_bare` is less sensitive to load than `ratio_to_bare`.
Another part measures events.

`login` alternates those REST calls between a logged-in administrator and the node's token
(`admin_ratio`), and an empty list of VMs between a logged-in member and a project's token
(`member_ratio`). Each ratio is the user's time for a call over the token's. The other figures are
those of the worse pair, whose `ratio_to_token` should be at most 1.1.

`projects` fills three nodes with 10,000 stopped VMs in 100 projects. `list_filtered_ms`, which
should be at most 50, is the median time in which a member gets their 100 from all nodes, on a new
TLS connection as with `vm list`. It alternates with `list_empty_ms`, for a project without VMs.
`*_cpu_ms` is the CPU time of all nodes during a call, and `*_background_cpu_ms` is what idle nodes
use in the same time.

`plans` fills a cluster of three nodes with 10,000 stopped VMs and another with 100, and asks each in
turn for the dry runs of five changes to one VM. `plan_10000_to_100`, which should be at most 2, is
the worst ratio of their median times. A call includes its two audit records.

`apply` gives one node 100 stopped VMs and another 1,000, and applies to each in turn the file that
lists them all. `unchanged_apply_1000_to_100`, which should be at most 12, is the ratio of the median
CPU seconds that this costs the nodes and their children. The nodes have no rate limit.
`tofu_to_apply`, which should be at most 1.5, is the median time of `tofu apply` over that of
`novacron apply`, when each in turn creates 100 stopped VMs on a new node, which has the default
rate limit. It builds the provider.
"""

from __future__ import annotations

import argparse
import http.client
import json
import secrets
import shutil
import subprocess
import tempfile
import time
from contextlib import closing
from importlib import import_module
from pathlib import Path
from statistics import median
from typing import Any

from bench import plotting
from bench.api.apply import measure_apply
from bench.api.plans import measure_plans
from bench.api.projects import measure_projects
from bench.backends.rest_load import Client, admin_token
from bench.harness import (
    ROOT,
    BenchError,
    child_environment,
    percentile,
    print_progress,
    python_command,
    run_interleaved,
)
from bench.nodes.node import BootedNode, cpu_seconds

PARTS = ("rest", "grpc", "events", "login", "projects", "plans", "apply")
PATHS = {"rest": "/api/v1/version", "grpc": "/novacron.v1.NovaCron/Version"}
"""The version handler does almost nothing, so these paths measure request overhead."""
MEMBER_PATH = "/api/v1/vms"
"""A call that is narrowed to the caller's projects. An empty list hides none of that cost."""
CONCURRENCY = 16
NO_RATE_LIMIT = ("--set", "api.rate_limit=1000000", "--set", "api.rate_burst=1000000")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="parts to measure")
    parser.add_argument("--rounds", type=int, default=7, help="rounds of calls (default: 7)")
    parser.add_argument("--calls", type=int, default=3000, help="calls per round (default: 3000)")
    parser.add_argument(
        "--vms", type=int, default=10_000, help="VMs of all projects (default: 10000)"
    )
    parser.add_argument("--projects", type=int, default=100, help="projects (default: 100)")
    parser.add_argument(
        "--file-vms", type=int, default=100, help="VMs of the smaller apply file (default: 100)"
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.rounds < 1 or args.calls < CONCURRENCY:
        raise BenchError(f"--rounds must be at least 1 and --calls at least {CONCURRENCY}")
    result = {}
    for part in args.only:
        print_progress(f"{part}\n")
        if part in PATHS:
            result[part] = _measure_calls(part, args.rounds, args.calls)
        elif part == "login":
            result[part] = _measure_login(args.rounds, args.calls)
        elif part == "projects":
            result[part] = measure_projects(args.vms, args.projects, args.rounds)
        elif part == "plans":
            result[part] = measure_plans(args.vms, args.rounds)
        elif part == "apply":
            result[part] = measure_apply(args.file_vms, args.rounds)
        else:
            result[part] = getattr(import_module(f"bench.api.{part}"), f"measure_{part}")()
    return result


class Load:
    """An h2load workload against one server; *size* is the expected response size in bytes."""

    def __init__(
        self, options: list[str], path: str, address: str, pid: int, calls: int, size: int
    ) -> None:
        self._options, self._path = options, path
        self._command = ["h2load", f"-n{calls}", *options, f"http://{address}{path}"]
        self._pid, self._calls, self._size = pid, calls, size
        self.rounds: list[dict[str, float]] = []

    def for_server(self, address: str, pid: int) -> Load:
        """Return the same workload for another server."""
        return Load(self._options, self._path, address, pid, self._calls, self._size)

    def run(self) -> None:
        with tempfile.NamedTemporaryFile("r") as log:
            before, began = cpu_seconds(self._pid), time.monotonic()
            command = [*self._command, f"--log-file={log.name}"]
            ran = subprocess.run(command, capture_output=True, text=True, timeout=600)
            cpu, took = cpu_seconds(self._pid) - before, time.monotonic() - began
            delays = [int(line.split()[2]) / 1000 for line in log]
        # A gRPC error also has HTTP status 200 but no message, so check the byte count.
        if f"({self._calls * self._size}) data" not in ran.stdout:
            raise BenchError(f"some API calls failed:\n{ran.stdout}{ran.stderr}")
        self.rounds.append(
            {
                "calls_per_second": self._calls / took,
                "p50_ms": percentile(delays, 0.5),
                "p99_ms": percentile(delays, 0.99),
                "cpu_us_per_call": 1e6 * cpu / self._calls,
            }
        )

    def medians(self) -> dict[str, float]:
        warm_up, *counted = self.rounds
        return {key: round(median(one[key] for one in counted), 1) for key in warm_up}


def build_version_load(
    protocol: str, node: BootedNode, calls: int, token: str = "", path: str = ""
) -> tuple[Load, str]:
    """Return a workload of version calls to *node*, and the response for the bare server.

    With *path*, it has those REST calls instead.
    """
    from bench.api.bare import encode_grpc_frame

    if shutil.which("h2load") is None:
        raise BenchError("h2load is missing: apt install nghttp2-client")
    bearer = f"Bearer {token or admin_token(node.data_dir)}"
    with closing(http.client.HTTPConnection(node.address("rest"))) as connection:
        connection.request("GET", path or PATHS["rest"], headers={"authorization": bearer})
        response = connection.getresponse()
        body = response.read()
    if response.status != 200:
        raise BenchError(f"the node refused the call: {response.status} {body!r}")
    content = json.loads(body)
    options = ["--h1", f"-c{CONCURRENCY}"]
    if protocol == "grpc":
        body = encode_grpc_frame(content)
        request = node.data_dir.with_name("request")
        request.write_bytes(bytes(5))
        options = [f"-m{CONCURRENCY}", f"-d{request}", "-Hcontent-type: application/grpc"]
    options.append(f"-Hauthorization: {bearer}")
    path = path or PATHS[protocol]
    load = Load(options, path, node.address("rest"), node.process.pid, calls, len(body))
    return load, json.dumps({"headers": response.getheaders(), "content": content})


def _measure_calls(protocol: str, rounds: int, calls: int) -> dict[str, Any]:
    with (
        tempfile.TemporaryDirectory() as work,
        BootedNode(Path(work, "data"), *NO_RATE_LIMIT) as node,
    ):
        own, answer = build_version_load(protocol, node, calls)
        command = python_command("-m", "bench.api.bare", protocol, answer)
        with subprocess.Popen(
            command, cwd=ROOT, env=child_environment(), stdout=subprocess.PIPE, text=True
        ) as server:
            try:
                assert server.stdout is not None
                peer = own.for_server(server.stdout.readline().strip(), server.pid)
                run_interleaved([own.run, peer.run], rounds, warm_up=1)
            finally:
                server.kill()
        node.stop()
    ours, bare = own.medians(), peer.medians()
    return {
        "ratio_to_bare": round(ours["calls_per_second"] / bare["calls_per_second"], 2),
        "cpu_ratio_to_bare": round(bare["cpu_us_per_call"] / ours["cpu_us_per_call"], 2),
        **ours,
        "bare": bare,
    }


def _measure_login(rounds: int, calls: int) -> dict[str, Any]:
    """Compare an administrator with the node's token, and a member with a project's token.

    The figures are those of the pair in which the login does worse.
    """
    with (
        tempfile.TemporaryDirectory() as work,
        BootedNode(Path(work, "data"), *NO_RATE_LIMIT) as node,
    ):
        admin = admin_token(node.data_dir)
        _post(node, admin, "projects", name="shop")
        of_project = _post(
            node, admin, "tokens", name="shop", role="viewer", resources=["project:shop"]
        )["secret"]
        callers = {
            "admin": (PATHS["rest"], _log_in(node, "ada"), admin),
            "member": (MEMBER_PATH, _log_in(node, "bob", project="shop"), of_project),
        }
        pairs = {
            name: [build_version_load("rest", node, calls, one, path)[0] for one in credentials]
            for name, (path, *credentials) in callers.items()
        }
        run_interleaved([load.run for pair in pairs.values() for load in pair], rounds, warm_up=1)
        node.stop()
    figures = {name: _compare_login(*pair) for name, pair in pairs.items()}
    ratios = {f"{name}_ratio": one["ratio_to_token"] for name, one in figures.items()}
    return max(figures.values(), key=lambda one: one["ratio_to_token"]) | ratios


def _compare_login(by_user: Load, by_token: Load) -> dict[str, Any]:
    user, token = by_user.medians(), by_token.medians()
    return {
        "ratio_to_token": round(token["calls_per_second"] / user["calls_per_second"], 2),
        "cpu_ratio_to_token": round(user["cpu_us_per_call"] / token["cpu_us_per_call"], 2),
        **user,
        "token": token,
    }


def _log_in(node: BootedNode, user: str, project: str = "") -> str:
    """Add an administrator, or a member of *project*, and return the secret of their login."""
    admin, password = admin_token(node.data_dir), secrets.token_hex(16)
    if project:
        _post(node, admin, "users", name=user, password=password)
        _post(node, admin, f"users/{user}/grants", project=project, role="viewer")
    else:
        _post(node, admin, "users", name=user, password=password, role="admin")
    return str(_post(node, "", "login/password", user=user, password=password)["token"])


def _post(node: BootedNode, token: str, path: str, **body: object) -> Any:
    outcome = Client(node.address("rest"), token).call("POST", f"/api/v1/{path}", body)
    if not 200 <= outcome.status < 300:
        raise BenchError(f"POST {path}: {outcome.status} {outcome.document}")
    return outcome.document


def as_text(result: dict[str, Any]) -> str:
    lines = []
    for part in (part for part in PARTS if part in result):
        own, peer = ("user", "token") if part == "login" else ("node", "bare")
        theirs = result[part].get(peer, {})
        lines.append(f"{part:36}{own:>12}{peer if theirs else '':>12}")
        lines += [
            f"  {key:34}{value!s:>12}{theirs.get(key, ''):>12}"
            for key, value in result[part].items()
            if key != peer
        ]
    return "\n".join(line.rstrip() for line in lines)


def plot(result: dict[str, Any], path: Path) -> None:
    parts = [part for part in PARTS if "ratio_to_bare" in result.get(part, {})]
    figure, axes = plotting.subplots(1, 1, width=7, height=3)
    axes.barh(parts, [result[part]["ratio_to_bare"] for part in parts])
    axes.set_xlabel("throughput relative to the bare library")
    plotting.save(figure, path, result["environment"])
