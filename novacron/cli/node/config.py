"""``novacron config``: explain, show and validate the configuration."""

from __future__ import annotations

import argparse
import json
import sys
from typing import Any

from novacron.cli.command import NO_NODE, Command, Group
from novacron.cli.options import argument, flag
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import as_json, table
from novacron.config import LoadedConfiguration, data_directory_for
from novacron.config.options import add_configuration_options, load_from, running_configuration


def _load(args: argparse.Namespace) -> LoadedConfiguration:
    """Load the configuration; its warnings go to standard error."""
    loaded = load_from(args)
    for warning in loaded.warnings:
        print(f"novacron: warning: {warning}", file=sys.stderr)
    return loaded


def _running_overrides(loaded: LoadedConfiguration) -> dict[str, Any]:
    """Return, by key, the running node's values that differ from those in *loaded*."""
    from novacron.config.explain import differing_values

    running = running_configuration(data_directory_for(loaded.settings))
    return {} if running is None else differing_values(loaded.value, running)


def explain_config_key(args: argparse.Namespace) -> int:
    from novacron.config.explain import find_key
    from novacron.config.named_files import ON_CHANGE

    loaded = _load(args)
    explanation = loaded.explain(args.key)
    path, key = find_key(args.key)
    other = {}
    if key.name in (running := _running_overrides(loaded)):
        value = running[key.name] if path == key.path else running[key.name].get(path[-1])
        other = {} if value == explanation.value else {"in_force": value}
    rows = {
        "meaning": explanation.meaning,
        "value": _format_as_json(explanation.value),
        "source": explanation.source,
        "running": f"{_format_as_json(other['in_force'])}, in the running node" if other else "",
        "default": _format_as_json(explanation.default),
        "accepts": explanation.accepted,
        "reload": "SIGHUP applies a change"
        if explanation.reloadable
        else "a change needs a restart",
        "file": ON_CHANGE.get(key.name, ""),
        "variable": explanation.environment,
    }
    lines = [f"  {label + ':':<10}{text}" for label, text in rows.items() if text]
    return print_result(args, explanation._asdict() | other, [explanation.key, *lines])


def _format_as_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)


def show_configuration(args: argparse.Namespace) -> int:
    loaded = _load(args)
    for key, value in _running_overrides(loaded).items():
        print(
            f"novacron: warning: the running node has {key} = {_format_as_json(value)}, not the value shown",
            file=sys.stderr,
        )
    changed = [
        (key, loaded.explain(key))
        for key in loaded.keys()  # noqa: SIM118 - not a mapping
        if not args.changed or str(loaded.source(key)) != "default"
    ]
    values = {key: found.value for key, found in changed} if args.changed else loaded.redacted()
    rows = [[key, _format_as_json(found.value), found.source] for key, found in changed]
    return print_result(args, values, table(("key", "value", "source"), rows))


def validate_configuration(args: argparse.Namespace) -> int:
    from novacron.node.composition import check_component_names

    args.config = [*args.config, *args.files]
    loaded = _load(args)
    check_component_names(loaded)
    files = len(loaded.files)
    count = "no file" if not files else "1 file" if files == 1 else f"{files} files"
    print(f"the configuration is valid ({count}; keys set: {len(loaded.entries)})")
    return 0


def print_config_schema(args: argparse.Namespace) -> int:
    from novacron.config.reference import json_schema

    print(as_json(json_schema()))
    return 0


def print_default_config(args: argparse.Namespace) -> int:
    from novacron.config.reference import default_yaml

    print(default_yaml(), end="")
    return 0


COMMANDS = [
    Group(
        "config - Explain, check and print the configuration",
        "Explain, check and print the configuration. These commands do not start or contact a node. If the local node is running with different values, explain and show report those too.",
        {
            "novacron config check -c node.yaml": "report all errors in a file",
            "novacron config explain network.seeds": "show a key's value, source and meaning",
            "novacron config show --changed -c node.yaml": "show only non-default values",
        },
        Command(
            "explain - Explain a configuration key",
            "Show a key's value, source (file and line, variable, flag, profile), default, meaning and accepted values, and whether SIGHUP applies a change.",
            {"novacron config explain api.port": ""},
            explain_config_key,
            argument("KEY", "config key, e.g. boot.criticality.cache"),
            flag("--json", "print one JSON object"),
            add_configuration_options,
        ),
        Command(
            "show - Show all keys with their values and sources",
            "Show the effective configuration: every key with its value and source. References to secrets are shown, but never the secrets themselves.",
            {"novacron config show": ""},
            show_configuration,
            flag("--changed", "only non-default settings"),
            flag("--json", "print the values as one JSON object"),
            add_configuration_options,
        ),
        Command(
            "check - Validate the configuration",
            "Validate the configuration files, variables and options, and report all errors.",
            {"novacron config check --config node.yaml": ""},
            validate_configuration,
            argument("FILE", "configuration files to check", dest="files", nargs="*"),
            add_configuration_options,
        ),
        Command(
            "schema - Print the JSON Schema of the configuration file",
            "Print the JSON Schema (draft 2020-12) of a configuration file, for an editor.",
            {"novacron config schema > novacron.schema.json": ""},
            print_config_schema,
        ),
        Command(
            "default - Print the default configuration",
            "Print a YAML file with every key at its default, commented.",
            {"novacron config default > node.yaml": ""},
            print_default_config,
        ),
        reach=NO_NODE,
        files={
            "configs/default.yaml": "every key at its default, commented",
            "configs/datacenter.yaml, internet.yaml, hybrid.yaml": "a template for each network mode",
        },
    )
]
