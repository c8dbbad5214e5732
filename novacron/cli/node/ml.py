"""``novacron ml``: manage the models that predict link bandwidth and VM lifetimes."""

from __future__ import annotations

import argparse
import os
from typing import TYPE_CHECKING, cast

from novacron.cli.admin.staging import FileStaging
from novacron.cli.calls import Call, quote_segment
from novacron.cli.command import POLLED, Command, Group
from novacron.cli.dwcp.transfer_arguments import require_utf8
from novacron.cli.options import TASK, Option, argument, flag, option
from novacron.cli.output.tables import pairs, table
from novacron.cli.task_progress import TaskRunner
from novacron.system import locales

if TYPE_CHECKING:
    from novacron import responses


def _format_models(args: argparse.Namespace, response: responses.MlModelList) -> str:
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
    versions = table(("model", "version", "state", "trained", "digest"), rows)
    return "\n\n".join([versions, *(model["why"] for model in response["models"] if model["why"])])


def _model_version_state(model: responses.MlModel, one: responses.MlVersion) -> str:
    if one["problem"]:
        return "corrupt"
    return model["state"] if one["version"] == model["version"] else "inactive"


def _format_model(args: argparse.Namespace, model: responses.MlModel) -> str:
    used = [one for one in model["versions"] if one["version"] == model["version"]]
    one = (used or model["versions"])[0]
    state = _model_version_state(model, one)
    shown: dict[str, object] = {"model": model["name"], "version": one["version"], "state": state}
    if why := one["problem"] or model["why"]:
        shown["why"] = why
    shown |= one["card"]
    if used and model["quality"]["samples"]:
        shown["on this node"] = model["quality"]
    return pairs(shown)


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


def _format_training_result(task: responses.Task) -> str:
    result = cast("responses.TrainingResult", task["result"])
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


def _format_version_in_use(args: argparse.Namespace, model: responses.MlModel) -> str:
    return f"version {model['version']} of {model['name']} is in use"


def _version_argument(default: str) -> Option:
    help = f"ML model version: a number, or shipped (default: {default})"
    return argument("VERSION", help, dest="which", nargs="?")


_MODEL = argument(
    "MODEL",
    "prediction model: bandwidth (of links) or lifetimes (of VMs)",
    type=str.lower,
    choices=("bandwidth", "lifetimes"),
)

COMMANDS = [
    Group(
        "ml - Manage the bandwidth and VM lifetime predictors",
        "A node has two models: `bandwidth` predicts link bandwidth, and `lifetimes` predicts VM\nlifetimes. Both ship trained and can be retrained on the node's data. The default action is `list`.",
        {
            "novacron ml": "show the versions in use",
            "novacron ml train bandwidth --promote": "train, and use the result if it is better",
        },
        Command(
            "list - List the models and their versions",
            "List the versions of each model and mark the one in use.",
            {"novacron ml list --node node-b": "on another node"},
            Call("GET /models", _format_models),
            watch=POLLED,
        ),
        Command(
            "show - Show a model's card and accuracy",
            "Show a version's training data and metrics, and the model's accuracy on this node.",
            {"novacron ml show lifetimes": "the version in use"},
            Call(
                "GET /models/{model}",
                _format_model,
                query=lambda args: {"version": args.which or None},
            ),
            _MODEL,
            _version_argument("the one in use"),
            watch=POLLED,
        ),
        Command(
            "train - Train a new model version",
            "Train on the first 80 % of the node's recorded data and evaluate on the rest. The same data and\nseed give the same version. The new version is not used until it is promoted.",
            {"novacron ml train bandwidth --traces /srv/traces": "from files on the node"},
            train_ml_model,
            _MODEL,
            option(
                "--traces PATH",
                "train bandwidth on this file or directory on the node; requires the admin role",
                type=os.path.abspath,
            ),
            option("--seed N", "random seed for training (default: 0)", type=int, default=0),
            flag(
                "--promote",
                "promote the new version if it beats the current one and the baseline heuristics",
            ),
            TASK,
        ),
        Command(
            "promote - Activate a model version",
            "Activate a version immediately, if its digest matches and it passes a test prediction.",
            {"novacron ml promote bandwidth shipped": "the version shipped with the release"},
            Call(
                "POST /models/{model}/promote",
                _format_version_in_use,
                lambda args: {"version": args.which},
            ),
            _MODEL,
            _version_argument("the newest"),
        ),
        Command(
            "rollback - Roll back the last promotion",
            "Activate the version from before the last promotion. Repeat to go further back.",
            {"novacron ml rollback bandwidth": "return to the previous version"},
            Call("POST /models/{model}/rollback", _format_version_in_use, lambda args: {}),
            _MODEL,
        ),
        default="list",
    )
]
