"""The project that the user selects with an option, a variable or a context."""

from __future__ import annotations

import argparse
import os
import re

from novacron.errors import ApiError, InvalidError
from novacron.parsing.project_names import PROJECT_PATTERN

VARIABLE = "NOVACRON_PROJECT"
_FORM = "use up to 32 letters, digits and -, and start and end with a letter or digit"


class ProjectError(ApiError, InvalidError):
    code = "cli.project"


def parse_project(text: str) -> str:
    """Validate a project's name, and return it in lower case."""
    if re.fullmatch(PROJECT_PATTERN, name := text.strip().lower()):
        return name
    raise argparse.ArgumentTypeError(f"invalid project name {text!r}: {_FORM}")


def selected_project(args: argparse.Namespace, of_context: str) -> str:
    """Return the project from the option, else the variable, else the context; empty for none."""
    for source, text in (
        ("--project", getattr(args, "project", None) or ""),
        (VARIABLE, os.environ.get(VARIABLE, "")),
        (f"the context {args.context}", of_context),
    ):
        if text.strip():
            try:
                return parse_project(text)
            except argparse.ArgumentTypeError:
                raise ProjectError(
                    f"invalid project name {text!r} in {source}", remedy=_FORM
                ) from None
    return ""
