"""Loads rule files in Prometheus's format. An invalid rule is reported and skipped."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from novacron.config.documents import DocumentError, to_python
from novacron.config.errors import ConfigUnreadableError
from novacron.config.files import read_bytes
from novacron.config.yaml_document import parse_yaml
from novacron.monitoring.alerts.core import Rule
from novacron.monitoring.alerts.promql import PromqlQuery
from novacron.monitoring.alerts.templates import expand
from novacron.parsing import text
from novacron.record import Record

SHIPPED = Path(__file__).with_name("shipped.yaml")  # configs/alerts.yaml: a link, or a copy
_KEYS = ("alert", "expr", "for", "labels", "annotations")


class RuleSet(Record):
    rules: list[Rule]
    problems: list[str]  # why a file or a rule was left out

    def same_as(self, other: RuleSet) -> bool:
        """Return whether two rule sets are equal, ignoring comments and layout."""

        def comparable_rule_fields(rules: list[Rule]) -> list[tuple[object, ...]]:
            """Return the fields of each alert rule that count when rule sets are compared."""
            return [
                (one.name, one.query.text, one.for_seconds, one.labels, one.annotations)
                for one in rules
            ]

        return (comparable_rule_fields(self.rules), self.problems) == (
            comparable_rule_fields(other.rules),
            other.problems,
        )


def load(files: Sequence[str] = (), ignore: Sequence[str] = ()) -> RuleSet:
    """Load the shipped alert rules and those of *files*; later ones override by name. Blocks."""
    rules: list[Rule] = []
    problems: list[str] = []
    for path in (SHIPPED, *map(Path, files)):
        found = []
        try:
            entries = _read_alert_rule_file(path)
        except ValueError as exc:
            problems.append(f"cannot use {path}: {exc} [monitoring.alerts.rule_files]")
            continue
        for number, entry in enumerate(entries, 1):
            try:
                found.append(_parse_alert_rule(entry))
            except ValueError as exc:
                problems.append(f"skipping rule {entry.get('alert') or number} of {path}: {exc}")
        replaced = {rule.name for rule in found}
        rules = [rule for rule in rules if rule.name not in replaced] + found
    for name in ignore:
        if all(rule.name.lower() != name.lower() for rule in rules):
            problems.append(f"rule {name} not found [monitoring.alerts.ignore]")
        rules = [rule for rule in rules if rule.name.lower() != name.lower()]
    return RuleSet(rules, problems)


def _read_alert_rule_file(path: Path) -> list[dict[str, Any]]:
    try:
        document = to_python(parse_yaml(text.decode(read_bytes(path))))
        return [{**entry} for group in document["groups"] for entry in group["rules"] or ()]
    except ConfigUnreadableError as exc:
        raise ValueError(exc.why) from exc
    except UnicodeError as exc:
        raise ValueError("the alert rule file is neither UTF-8 nor UTF-16") from exc
    except DocumentError as exc:
        raise ValueError(f"line {exc.line}: {exc.message}") from exc
    except (KeyError, TypeError) as exc:
        raise ValueError("the file must have a list `groups`, each with a list `rules`") from exc


def _parse_alert_rule(entry: dict[str, Any]) -> Rule:
    if unknown := entry.keys() - _KEYS:
        raise ValueError(
            f"unsupported key `{min(unknown)}`; the supported keys are {', '.join(_KEYS)}"
        )
    if not entry.get("alert") or not entry.get("expr"):
        raise ValueError("`alert` and `expr` are required in an alert rule")
    seconds = text.parse_duration(str(entry.get("for") or "0s"))
    if seconds is None:
        raise ValueError("`for` must be a duration with a unit, such as 5m")
    labels, annotations = _parse_templates(entry, "labels"), _parse_templates(entry, "annotations")
    return Rule(str(entry["alert"]), PromqlQuery(str(entry["expr"])), seconds, labels, annotations)


def _parse_templates(entry: dict[str, Any], key: str) -> dict[str, str]:
    """Validate and return an alert rule's ``labels`` or ``annotations`` templates."""
    found = entry.get(key) or {}
    if not isinstance(found, dict) or not all(re.fullmatch(r"(?a)(?!\d)\w+", one) for one in found):
        raise ValueError(f"`{key}` must map names of letters, digits and _ to strings")
    templates = {name: str(value) for name, value in found.items()}
    for template in templates.values():
        expand(template, {}, 0.0)
    return templates
