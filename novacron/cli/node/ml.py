"""``novacron ml``: manage the models that predict link bandwidth and VM lifetimes."""

from __future__ import annotations

import argparse
import os
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.admin.staging import FileStaging
from novacron.cli.client import client_for
from novacron.cli.dwcp.transfer_arguments import require_utf8
from novacron.cli.output.tables import as_json, pairs, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import Task, TaskRunner
from novacron.system import locales


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron ml`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "ml",
        "Manage the bandwidth and VM lifetime predictors",
        "A node has two models: `bandwidth` predicts link bandwidth, and `lifetimes` predicts VM\nlifetimes. Both ship trained and can be retrained on the node's data. The default action is `list`.",
        [
            ("novacron ml", "show the versions in use"),
            ("novacron ml train bandwidth --promote", "train, and use the result if it is better"),
        ],
    )
    add_node_action(
        actions,
        "list",
        list_ml_models,
        "List the models and their versions",
        "List the versions of each model and mark the one in use.",
        [("novacron ml list --node node-b", "on another node")],
    )
    showing = add_node_action(
        actions,
        "show",
        show_ml_model,
        "Show a model's card and accuracy",
        "Show a version's training data and metrics, and the model's accuracy on this node.",
        [("novacron ml show lifetimes", "the version in use")],
    )
    training = add_node_action(
        actions,
        "train",
        train_ml_model,
        "Train a new model version",
        "Train on the first 80 % of the node's recorded data and evaluate on the rest. The same data and\nseed give the same version. The new version is not used until it is promoted.",
        [("novacron ml train bandwidth --traces /srv/traces", "from files on the node")],
    )
    promoting = add_node_action(
        actions,
        "promote",
        promote_model_version,
        "Activate a model version",
        "Activate a version immediately, if its digest matches and it passes a test prediction.",
        [("novacron ml promote bandwidth shipped", "the version shipped with the release")],
    )
    back = add_node_action(
        actions,
        "rollback",
        roll_back_model_version,
        "Roll back the last promotion",
        "Activate the version from before the last promotion. Repeat to go further back.",
        [("novacron ml rollback bandwidth", "return to the previous version")],
    )
    for parser in (showing, training, promoting, back):
        parser.add_argument(
            "model",
            type=str.lower,
            choices=("bandwidth", "lifetimes"),
            metavar="MODEL",
            help="prediction model: bandwidth (of links) or lifetimes (of VMs)",
        )
    for parser, default in ((showing, "the one in use"), (promoting, "the newest")):
        parser.add_argument(
            "which",
            nargs="?",
            metavar="VERSION",
            help=f"ML model version: a number, or shipped (default: {default})",
        )
    training.add_argument(
        "--traces",
        type=os.path.abspath,
        metavar="PATH",
        help="train bandwidth on this file or directory on the node; requires the admin role",
    )
    training.add_argument(
        "--seed", type=int, default=0, metavar="N", help="random seed for training (default: 0)"
    )
    training.add_argument(
        "--promote",
        action="store_true",
        help="promote the new version if it beats the current one and the baseline heuristics",
    )
    add_task_options(training)
    add_shared_options(actions)


def list_ml_models(args: argparse.Namespace) -> int:
    response = client_for(args).get("models")
    if args.json:
        print(as_json(response))
        return 0
    rows = [
        [
            model["name"],
            one["version"],
            _model_version_state(model, one),
            one["card"].get("date"),
            str(one["card"].get("sha256", ""))[:12],
        ]
        for model in response["models"]
        for one in model["versions"]
    ]
    print(table(("model", "version", "state", "trained", "digest"), rows))
    for model in response["models"]:
        if model["why"]:
            print(f"\n{model['why']}")
    return 0


def _model_version_state(model: Mapping[str, Any], one: Mapping[str, Any]) -> str:
    """Return the state shown for an ML model version: corrupt, inactive or the model's own."""
    if one["problem"]:
        return "corrupt"
    return str(model["state"]) if one["version"] == model["version"] else "inactive"


def show_ml_model(args: argparse.Namespace) -> int:
    query = f"?version={quote_segment(args.which)}" if args.which else ""
    model = client_for(args).get(f"models/{quote_segment(args.model)}{query}")
    if args.json:
        print(as_json(model))
        return 0
    used = [one for one in model["versions"] if one["version"] == model["version"]]
    one = (used or model["versions"])[0]
    shown = {
        "model": model["name"],
        "version": one["version"],
        "state": _model_version_state(model, one),
    }
    if why := one["problem"] or model["why"]:
        shown["why"] = why
    shown |= one["card"]
    if used and model["quality"]["samples"]:
        shown["on this node"] = model["quality"]
    print(pairs(shown))
    return 0


def train_ml_model(args: argparse.Namespace) -> int:
    path = f"models/{quote_segment(args.model)}/train"
    detaching_option = "--no-wait" if args.no_wait else ""
    with (
        FileStaging(args, detaching_option=detaching_option) as staging,
        TaskRunner(args) as runner,
    ):
        copy = args.traces and staging.stage_source(
            args.traces, recursive=True, is_utf8=locales.is_utf8(args.traces)
        )
        traces = str(copy) if copy else args.traces and require_utf8(args.traces, "rename the file")
        body = {"seed": args.seed, "traces": traces, "promote": args.promote}
        return runner.run([lambda client: client.post(path, body)], _format_training_result)


def _format_training_result(task: Task) -> str:
    result = task["result"]
    name, version = result["model"], result["version"]
    verdict = "beats" if result["better"] else "does not beat"
    use = (
        "now in use"
        if result["promoted"]
        else f"use it with `novacron ml promote {name} {version}`"
    )
    return (
        f"version {version} of {name} {verdict} the best so far on held-out data; {use}\n"
        + pairs(result["figures"], 2)
    )


def promote_model_version(args: argparse.Namespace) -> int:
    """Make the node use the given version of an ML prediction model."""
    return _switch_model_version(args, "promote", {"version": args.which})


def roll_back_model_version(args: argparse.Namespace) -> int:
    """Make the node return to an earlier version of an ML prediction model."""
    return _switch_model_version(args, "rollback", {})


def _switch_model_version(args: argparse.Namespace, action: str, body: dict[str, Any]) -> int:
    """Ask the node to promote or roll back an ML model's version, and print the one in use."""
    model = client_for(args).post(f"models/{quote_segment(args.model)}/{action}", body)
    print(
        as_json(model) if args.json else f"version {model['version']} of {model['name']} is in use"
    )
    return 0
