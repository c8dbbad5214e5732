"""The modes that boot nothing: ``--check``, ``--plan`` and ``--analyze``."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterable
from pathlib import Path

from novacron.boot import analysis
from novacron.boot.plan import as_text, plan
from novacron.boot.registry import ComponentDefinition
from novacron.boot.report_store import ReportStore
from novacron.component import Criticality, JsonObject
from novacron.config import LoadedConfiguration, data_directory_for
from novacron.config.errors import ConfigProblem
from novacron.config.options import load_for_command, load_from
from novacron.data_directory import DataDirectory
from novacron.errors import BootError, ConfigError, NovaCronError
from novacron.files.lock import check_usable
from novacron.node.composition import boot_engine_options, check_component_names, resolve
from novacron.node.failures import explain
from novacron.node.ready.signal import ReadyFile
from novacron.system import exits


def check(args: argparse.Namespace) -> int:
    """Run ``--check``: validate the configuration and its resources without changing anything."""
    try:
        loaded = load_from(args)
        check_component_names(loaded)
        data = data_directory_for(loaded.settings)
        definitions = resolve(loaded, data)
    except (ConfigError, BootError) as exc:
        if args.json:
            print(json.dumps({"valid": False, "problems": _error_to_json(exc)}, indent=2))
        else:
            sys.stderr.write(explain(exc))
        return exits.CONFIG
    failures, losses = _preflight(args, data, definitions)
    if args.json:
        document: JsonObject = {
            "valid": not failures,
            "digest": loaded.digest,
            "components": [definition.name for definition in definitions],
            "warnings": _problems_to_json(loaded.warnings)
            + [one for exc in losses for one in _error_to_json(exc)],
        }
        if failures:
            document["problems"] = [one for exc in failures for one in _error_to_json(exc)]
        print(json.dumps(document, indent=2))
        return exits.FAILED if failures else exits.OK
    for warning in loaded.warnings:
        sys.stderr.write(f"warning: {warning}\n")
    for loss in losses:
        sys.stderr.write(f"warning: the node would boot degraded: {loss}\n")
    files = ", ".join(str(path) for path in loaded.files) or "no file, defaults"
    if failures:
        sys.stderr.write(f"The node cannot boot with this configuration ({files}).\n")
        for failure in failures:
            sys.stderr.write(explain(failure))
        return exits.FAILED
    print(f"The configuration is valid ({files}).")
    print(f"{len(definitions)} components, data directory {data.root}.")
    return exits.OK


def _preflight(
    args: argparse.Namespace, data: DataDirectory, definitions: Iterable[ComponentDefinition]
) -> tuple[list[NovaCronError], list[NovaCronError]]:
    """Return the errors that would fail the boot, and those that would degrade the node."""
    failures: list[NovaCronError] = []
    losses: list[NovaCronError] = []
    try:
        ReadyFile(Path(args.ready_file) if args.ready_file else None).check()
        check_usable(data)
    except BootError as exc:
        return [exc], []
    for definition in definitions:
        try:
            definition.component.preflight()
        except NovaCronError as exc:
            # Report a resource that two components need only once.
            if all(str(exc) != str(known) for known in failures + losses):
                critical = definition.criticality is Criticality.CRITICAL
                (failures if critical else losses).append(exc)
    return failures, losses


def _error_to_json(error: NovaCronError) -> list[JsonObject]:
    return _problems_to_json(getattr(error, "problems", ())) or [
        {"key": error.key, "source": "", "message": str(error), "accepted": "", "nearest": ""}
    ]


def _problems_to_json(problems: Iterable[ConfigProblem]) -> list[JsonObject]:
    """Convert configuration problems to the JSON output of ``--check``."""
    return [
        {
            "key": problem.key,
            "source": str(problem.source),
            "message": problem.message,
            "accepted": problem.accepted,
            "nearest": problem.nearest,
        }
        for problem in problems
    ]


def show_boot_plan(args: argparse.Namespace) -> int:
    try:
        loaded = load_from(args)
        check_component_names(loaded)
        data = data_directory_for(loaded.settings)
        definitions = resolve(loaded, data)
    except (ConfigError, BootError) as exc:
        sys.stderr.write(explain(exc))
        return exits.CONFIG
    value = plan(
        definitions, boot_engine_options(loaded.settings), _last_boot_durations(data, loaded)
    )
    print(
        json.dumps(value, indent=2) if args.json else as_text(value), end="\n" if args.json else ""
    )
    return 0


def _last_boot_durations(data: DataDirectory, loaded: LoadedConfiguration) -> dict[str, float]:
    """Return each component's start time in seconds in the latest readable boot report."""
    for path in ReportStore(data, loaded.settings.boot.keep_reports).paths():
        try:
            body = json.loads(path.read_bytes())
            return {
                c["name"]: c["ready"] - c["started"]
                for c in body["components"]
                if c["ready"] is not None and c["started"] is not None
            }
        except (OSError, ValueError, KeyError, TypeError):
            # --plan changes nothing: --analyze quarantines a corrupt report.
            continue
    return {}


def analyze_earlier_boot(args: argparse.Namespace) -> int:
    try:
        loaded = load_for_command(args)
    except ConfigError as exc:
        sys.stderr.write(explain(exc))
        return exits.CONFIG
    store = ReportStore(data_directory_for(loaded.settings), loaded.settings.boot.keep_reports)
    try:
        return analysis.run(args.analyze, store, args.boot or (), args.output, args.json)
    except BootError as exc:
        sys.stderr.write(explain(exc))
        return exits.FAILED
