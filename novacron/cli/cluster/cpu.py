"""``novacron cluster cpu``: the CPU that new VMs get, and its cap."""

from __future__ import annotations

import argparse
import textwrap
from typing import TYPE_CHECKING, Final

from novacron.cli.client import client_for
from novacron.cli.command import Command
from novacron.cli.options import option
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell, pairs, table

if TYPE_CHECKING:
    from novacron import responses

_PATH: Final = "cluster/cpu"
_MAX_UNUSED_FLAGS: Final = 6
_WIDTH: Final = 100


def cluster_cpu(args: argparse.Namespace) -> int:
    client = client_for(args)
    cpu: responses.ClusterCpu
    if args.cap is None:
        cpu = client.get(_PATH, "")
    else:
        cpu = client.post(_PATH, {"cap": "" if args.cap.lower() == "none" else args.cap})
    facts = {"level": cpu["level"], "cap": cpu["cap"] or "none", "paravirtual": cpu["paravirtual"]}
    rows = [
        [one["name"], one["cpu"], one["accelerator"], _first_flags(one["unused_flags"])]
        for one in cpu["nodes"]
    ]
    flags = f"Further flags: {' '.join(map(cell, cpu['cpu_flags'])) or 'none'}"
    lines = [
        pairs(facts),
        "",
        textwrap.fill(flags, _WIDTH, subsequent_indent="  ", break_on_hyphens=False),
        "",
        table(("node", "cpu", "accelerator", "unused flags"), rows),
    ]
    if args.cap is not None:
        lines += ["", "A VM keeps its CPU until `novacron vm edit VM --cpu-model auto` renews it."]
    print_result(args, cpu, lines)
    if cpu["warning"]:
        print_warning(args, [f"warning: {cell(cpu['warning'])}"])
    return 0


def _first_flags(flags: list[str]) -> str:
    more = len(flags) - _MAX_UNUSED_FLAGS
    return " ".join(flags[:_MAX_UNUSED_FLAGS]) + (f" and {more} more" if more > 0 else "")


COMMANDS = [
    Command(
        "cpu - Show or cap the CPU that new VMs get",
        "Show the default CPU, which is what all hosts share, and what each host has beyond it. Cap it\nif a lesser host may join later or stands at a paired site, so that VMs can migrate there live.\nExisting VMs keep their CPU.",
        {
            "novacron cluster cpu": "show the level and the flags",
            "novacron cluster cpu --cap x86-64-v3": "give new VMs no more than this level",
            "novacron cluster cpu --cap EPYC-Rome": "or than one of QEMU's models",
        },
        cluster_cpu,
        option("--cap LEVEL", "x86-64-v2, x86-64-v3, x86-64-v4, a QEMU model, or none"),
    )
]
