"""One short run of each benchmark, for the figures that it yields and never for a time."""

from __future__ import annotations

import json
import math
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from bench.__main__ import SUBJECTS
from bench.harness import ROOT
from bench.sites import subject as site
from bench.size import subject as size
from bench.vm import backup, balance
from tests.bench.test_balance import as_csv, busy_day
from tests.lab.privilege import needs_lab

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600), needs_lab]


class Run(NamedTuple):
    options: str
    figures: str
    """Paths into the result, separated by spaces. Each must lead to a number."""


RUNS = {
    "boot": Run("--runs 1", "boot.p50 serving.p99 ratio_p50 serving_to_trio_pydantic rss_mib"),
    "parallel": Run("--repeat 1 --random 0", "graphs.0.speedup graphs.0.efficiency"),
    "stress": Run("--repeat 1", "sizes.0.start_us_per_component sizes.0.peak_mib"),
    "cluster": Run(
        "--rounds 1 --outage 1 --calm 1", "worst_staleness_s longest_step_ms writes_lost"
    ),
    "failover": Run(
        "--replication synchronous --rounds 1 --calm 1",
        "synchronous.writes_lost synchronous.write_again_s.worst synchronous.longest_silence_s",
    ),
    "amst": Run(
        "--rounds 1 --size 8M --streams 2 --congestion reno",
        "ratio_raw ratio_aead amst_pipe_gbps.2 v1_gbps copy_s_per_gib",
    ),
    "amst-files": Run("--rounds 1 --size 4M --streams 2", "ratio_gridftp ratio_cp"),
    "amst-wan": Run(
        "--seconds 2 --rate 50 --delays 2 --losses 0 --flows 0 --congestion reno",
        "ratio_to_best_fixed.worst ratio_to_tcp.worst slow_stream.goodput_mbps",
    ),
    "api": Run(
        "--rounds 1 --calls 32 --vms 12 --projects 3 --file-vms 2",
        "rest.ratio_to_bare grpc.ratio_to_bare events.messages login.ratio_to_token"
        " projects.list_filtered_ms plans.plan_10000_to_100 apply.unchanged_apply_20_to_2"
        " apply.tofu_to_apply",
    ),
    "page": Run("--runs 1 --vms 60", "list_60_to_50 many_ms.update"),
    "compare": Run(
        ". --runs 1 --rounds 1 --calls 32",
        "figures.boot_p50_ms.ratio figures.rest_calls_per_second.ratio"
        " figures.grpc_calls_per_second.ratio",
    ),
    "database": Run(
        "--engine sqlite --rounds 1 --seconds 0.05",
        "engines.sqlite.read.store_1.ratio engines.sqlite.write.store_16.ratio_to_hops",
    ),
    "cache": Run("--rounds 1 --seconds 0.05", "memory.get_per_s redis.read_1.of_driver"),
    "state": Run(
        "--rounds 1 --seconds 0.2 --nodes 2 --changes 1",
        "raft.ratio_to_raw gossip.all_p50 gossip.serf_p50 simulated.0.all_p50",
    ),
    "hde": Run(
        "--data logs --links loopback --rounds 1 --size 8M --no-micro",
        "worst_ratio_to_best geomean_ratio_to_best cells.0.ratio_to_zstd_adapt",
    ),
    "vm": Run(
        "--runs 1 --listed 2 --vms 1 --restarts 1",
        "start.ratio_to_bare list_1000_ms node_mib_per_vm restart.pids_changed",
    ),
    "guest": Run(
        "--runs 1 --seconds 0.2 --disk-mib 8 --accelerator tcg --directory {folder}",
        "mean_to_tuned_qemu mean_to_cached",
    ),
    "create": Run("--vms 3 --runs 1", "ratio ratio_with_idle"),
    "pool": Run("--volumes 30 --runs 1", "create_among_30_to_10"),
    "fleet": Run(
        "--nodes 4 --hosts 7 --vms 21 --runs 1 --window 2",
        "idle_percent create_cpu_50_to_3 list_10000_ms failover_100_vms_decided_s recovered_s",
    ),
    "faults": Run("--runs 1 --simulated 10 --real 1", "ratio"),
    "migrate": Run(
        "--runs 1 --memory 256 --filled 8 --links 1 --guests idle --peers multifd",
        "cells.0.seconds cells.0.downtime_ms cells.0.ratio_seconds_to_clear",
    ),
    "drain": Run("--runs 1 --guests 2 --filled 8 --links 1", "cells.0.drain_to_serial"),
    "backup": Run("--runs 1 --disk 1 --data 64", " ".join(backup.REACHES)),
    "site": Run("--runs 1 --size 2 --disks database --loss 1", " ".join(site.REACHES)),
    "size": Run(
        "--runs 1 --data 4 --small 1 --large 2 --pause-disk 2 --qemu installed",
        " ".join(size.REACHES),
    ),
    "import": Run(
        "--runs 1 --data 32 --live-disk 1 --live-data 64 --sparse-data 32"
        " --case vdi --case live --case sparse",
        "cases.vdi.ratio live_downtime_to_reboot live_copy_to_convert sparse_bytes_to_data",
    ),
    "network": Run("--vms 3 --runs 1 --mib 8 --migrations 0 --failovers 0", "ratio_to_bare"),
    "place": Run(
        "--hosts 100 --samples 1 --share 0.02", "to_first_fit to_best_fit oracle_to_first_fit"
    ),
    "balance": Run("--trace {folder}/day.csv --seeds 1", " ".join(balance.RATIOS)),
    "acp": Run(
        "--parts queue --seconds 2 --rate 20 --congestion reno",
        "rtt_ratio.off rtt_ratio.on link_share.off link_share.on",
    ),
    "pba": Run("", "mean.mae_to_ar10 mean.worst_to_simple mean.coverage us_per_link"),
}

# These count bytes, so they are the same on every machine.
BOUNDS = {"read_to_changed": (1, 1), "stored_to_changed": (1, 1.2), "file_read_to_data": (0, 0.5)}

# A subject goes on after one of its parts has failed, and says so under such a key.
FAILURE_KEYS = {"error", "errors", "failed_rounds", "left_out"}


def flattened(value: Any, *path: str) -> Iterator[tuple[tuple[str, ...], Any]]:
    if isinstance(value, dict | list):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from flattened(inner, *path, str(key))
    else:
        yield path, value


@pytest.mark.parametrize("subject", SUBJECTS)
def test_a_short_run_yields_its_figures(subject: str, tmp_path: Path) -> None:
    assert subject in RUNS, "give the new subject its smallest options"
    run = RUNS[subject]
    (tmp_path / "day.csv").write_bytes(as_csv(busy_day()))
    saved, plot = tmp_path / "result.json", tmp_path / "plot.svg"
    options = [word.format(folder=tmp_path) for word in run.options.split()]
    command = [sys.executable, "-m", "bench", subject, *options, "--save", saved, "--plot", plot]
    with subprocess.Popen(command, cwd=ROOT) as process:
        try:
            assert process.wait() == 0
        finally:
            process.terminate()  # Unlike a kill, this lets it remove its nodes and networks.

    result = dict(flattened(json.loads(saved.read_text())))
    assert {path: one for path, one in result.items() if one and FAILURE_KEYS & {*path}} == {}
    for figure in run.figures.split():
        value = result.get(tuple(figure.split(".")))
        assert isinstance(value, int | float), figure
        assert math.isfinite(value), figure
        least, most = BOUNDS.get(figure, (-math.inf, math.inf))
        assert least <= value <= most, figure
    assert "<svg" in plot.read_text()
