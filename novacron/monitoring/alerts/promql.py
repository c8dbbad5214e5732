"""The PromQL subset that alert rules need, evaluated on one node's recent samples."""

from __future__ import annotations

import math
import operator
import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any

import promql_parser as syntax

Labels = frozenset[tuple[str, str]]
Sample = tuple[str, Labels, float]
Vector = dict[Labels, float]
Points = Sequence[tuple[float, float]]  # times and values, oldest first

MAX_RANGE_SECONDS = 86400.0


class MetricHistory:
    """Recent samples of each metric in *ranges* (seconds). All counters were 0 at *since*."""

    def __init__(self, ranges: Mapping[str, float], since: float) -> None:
        self._ranges = ranges
        self.now = since
        self.series: dict[str, dict[Labels, deque[tuple[float, float]]]] = {
            name: {} for name in ranges
        }
        self._unsampled: set[str] = set()

    def change_ranges(self, ranges: Mapping[str, float]) -> None:
        """Change which metrics are retained and for how long, keeping existing samples."""
        self._unsampled |= ranges.keys() - self.series.keys()
        self._ranges = ranges
        self.series = {name: self.series.get(name, {}) for name in ranges}

    def add_samples(self, now: float, samples: Iterable[Sample]) -> None:
        before, self.now = self.now, now
        unsampled, self._unsampled = self._unsampled, set()
        for name, series in self.series.items():
            for labels, points in list(series.items()):
                while points and points[0][0] < now - self._ranges[name]:
                    points.popleft()
                # If the clock was set back, the stored samples are in the future.
                if now <= before or not points:
                    del series[labels]
        for name, labels, value in samples:
            if name in self.series:
                points = self.series[name].setdefault(labels, deque())
                known = now - self._ranges[name] <= before < now and name not in unsampled
                if known and not points and name.endswith(("_total", "_count", "_sum", "_bucket")):
                    # A counter appears with its first event, which must count as well.
                    points.append((before, 0.0))
                points.append((now, value))


Evaluate = Callable[[MetricHistory], Any]  # returns a Vector or a float


def _increase(points: Points, start: float, end: float) -> float | None:
    """Return a counter's increase, extrapolated to the range's edges as Prometheus does."""
    if len(points) < 2:
        return None
    grown = sum(new - old if new >= old else new for (_, old), (_, new) in pairwise(points))
    (first, first_value), (last, _) = points[0], points[-1]
    sampled = last - first
    step = sampled / (len(points) - 1)
    before = min(first - start, sampled * first_value / grown if grown > 0 else math.inf)
    edges = sum(gap if gap < 1.1 * step else step / 2 for gap in (before, end - last))
    return grown * (sampled + edges) / sampled


def _divide_without_raising(left: float, right: float) -> float:
    """Divide as PromQL does: a zero divisor gives infinity or NaN."""
    return left / right if right else left * math.inf


def _without_nan(values: list[float]) -> list[float]:
    """Drop NaN values unless all are NaN, as min and max require."""
    return [value for value in values if not math.isnan(value)] or values


_POSIX_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "ascii": r"\x00-\x7f",
    "blank": r"\t ",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r"\t-\r ",
    "upper": "A-Z",
    "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}
_AGGREGATES: dict[str, Callable[[list[float]], float]] = {
    "sum": sum,
    "min": lambda values: min(_without_nan(values)),
    "max": lambda values: max(_without_nan(values)),
    "count": len,
    "avg": lambda values: sum(values) / len(values),
}
_OVER_TIME: dict[str, Callable[[list[float]], float]] = {
    **{f"{name}_over_time": function for name, function in _AGGREGATES.items()},
    "changes": lambda values: sum(old != new for old, new in pairwise(values)),
}
_ARITHMETIC: dict[str, Callable[[float, float], float]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": _divide_without_raising,
}
_COMPARISONS = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class PromqlQuery:
    """A compiled PromQL expression. Raises ValueError if *text* is invalid or unsupported."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.ranges: dict[str, float] = {}  # in seconds, for each metric that the query reads
        self.evaluate: Callable[[MetricHistory], Vector] = self._compile_expression(
            syntax.parse(text)
        )
        if not self.ranges:
            raise ValueError("the PromQL expression names no metric")

    def _compile_expression(self, node: syntax.Expr) -> Evaluate:
        match node:
            case syntax.NumberLiteral(val=number):
                return lambda history: number
            case syntax.ParenExpr():
                return self._compile_expression(node.expr)
            case syntax.VectorSelector():
                select = self._compile_series_selector(node, 0.0)
                return lambda history: {key: found[-1][1] for key, found in select(history).items()}
            case syntax.Call():
                return self._compile_function_call(node)
            case syntax.AggregateExpr():
                return self._compile_aggregate(node)
            case syntax.BinaryExpr():
                return self._compile_binary_operator(node)
        raise _unsupported_promql_error(node.prettify())

    def _compile_series_selector(
        self, node: syntax.VectorSelector, seconds: float
    ) -> Callable[[MetricHistory], dict[Labels, Points]]:
        name = node.name
        if name is None or node.offset or node.at or node.matchers.or_matchers:
            raise _unsupported_promql_error(str(node))
        if seconds > MAX_RANGE_SECONDS:
            raise _unsupported_promql_error("a range of more than a day")
        self.ranges[name] = max(seconds, self.ranges.get(name, 0.0))
        matchers = [_compile_label_matcher(matcher) for matcher in node.matchers.matchers]
        return lambda history: {
            labels: recent
            for labels, points in history.series[name].items()
            if all(matches(labels) for matches in matchers)
            if (recent := [point for point in points if point[0] >= history.now - seconds])
        }

    def _compile_function_call(self, node: syntax.Call) -> Evaluate:
        name = node.func.name
        if name == "time":
            return lambda history: history.now
        if name not in ("rate", "increase", *_OVER_TIME):
            raise _unsupported_promql_error(f"{name}()")
        if not isinstance(over := node.args[0], syntax.MatrixSelector):
            raise _unsupported_promql_error("a subquery")
        seconds = over.range.total_seconds()
        select = self._compile_series_selector(over.vector_selector, seconds)

        def evaluate_range_function(history: MetricHistory) -> Vector:
            found = {}
            for labels, points in select(history).items():
                if name in _OVER_TIME:
                    found[labels] = float(_OVER_TIME[name]([value for _, value in points]))
                elif (grown := _increase(points, history.now - seconds, history.now)) is not None:
                    found[labels] = grown / seconds if name == "rate" else grown
            return found

        return evaluate_range_function

    def _compile_aggregate(self, node: syntax.AggregateExpr) -> Evaluate:
        function, modifier = _AGGREGATES.get(str(node.op)), node.modifier
        if function is None:
            raise _unsupported_promql_error(f"{node.op}()")
        inner = self._compile_expression(node.expr)
        by = modifier is None or modifier.type == syntax.AggModifierType.By
        group = _make_label_filter(modifier.labels if modifier else (), keep=by)

        def evaluate_aggregation(history: MetricHistory) -> Vector:
            groups: dict[Labels, list[float]] = {}
            for labels, value in inner(history).items():
                groups.setdefault(group(labels), []).append(value)
            return {labels: float(function(values)) for labels, values in groups.items()}

        return evaluate_aggregation

    def _compile_binary_operator(self, node: syntax.BinaryExpr) -> Evaluate:
        name, modifier = str(node.op), node.modifier
        left, right = self._compile_expression(node.lhs), self._compile_expression(node.rhs)
        matching = modifier.matching if modifier else None
        on = matching is not None and matching.type == syntax.LabelModifierType.Include
        key = _make_label_filter(matching.labels if matching else (), keep=on)
        if name in ("and", "or", "unless"):
            return lambda history: _apply_set_operator(name, left(history), right(history), key)
        if name not in (*_ARITHMETIC, *_COMPARISONS):
            raise _unsupported_promql_error(name)
        cards = syntax.VectorMatchCardinality
        if modifier and (modifier.return_bool or modifier.card == cards.OneToMany):
            raise _unsupported_promql_error("bool or group_right")
        copied = modifier.group_labels if modifier and modifier.card == cards.ManyToOne else None
        return lambda history: _apply_binary_operator(
            name, left(history), right(history), key, copied
        )


def _apply_set_operator(
    name: str, left: Vector, right: Vector, key: Callable[[Labels], Labels]
) -> Vector:
    """Apply PromQL's ``and``, ``or`` or ``unless`` to two vectors."""
    if name == "or":
        return left | _apply_set_operator("unless", right, left, key)
    keys, keep_matching = set(map(key, right)), name == "and"
    return {
        labels: value for labels, value in left.items() if (key(labels) in keys) == keep_matching
    }


def _apply_binary_operator(
    name: str,
    left: Vector | float,
    right: Vector | float,
    key: Callable[[Labels], Labels],
    copied: Sequence[str] | None,
) -> Vector | float:
    """Apply an arithmetic or comparison operator. Raises ValueError on an ambiguous match."""
    if not isinstance(left, dict):
        if not isinstance(right, dict):
            return _ARITHMETIC[name](left, right)
        pairs = {labels: (left, value) for labels, value in right.items()}
    elif not isinstance(right, dict):
        pairs = {labels: (value, right) for labels, value in left.items()}
    else:
        pairs = _match_series(name, left, right, key, copied)
    if name in _ARITHMETIC:
        return {labels: _ARITHMETIC[name](*pair) for labels, pair in pairs.items()}
    vector_side = 0 if isinstance(left, dict) else 1
    return {
        labels: pair[vector_side] for labels, pair in pairs.items() if _COMPARISONS[name](*pair)
    }


def _match_series(
    name: str,
    left: Vector,
    right: Vector,
    key: Callable[[Labels], Labels],
    copied: Sequence[str] | None,
) -> dict[Labels, tuple[float, float]]:
    """Pair up the series of two vectors by label, rejecting duplicates as Prometheus does.

    With ``group_left``, a series keeps its labels, and gets those in *copied* from the right.
    """
    theirs = {key(labels): labels for labels in right}
    if left and len(theirs) < len(right):
        raise ValueError(f"several series on the right of {name} match the same labels")
    pairs: dict[Labels, tuple[float, float]] = {}
    for labels, value in left.items():
        other = theirs.get(key(labels))
        if other is None or not (name in _ARITHMETIC or _COMPARISONS[name](value, right[other])):
            continue
        result = key(labels)
        if copied is not None:
            kept = frozenset(pair for pair in labels if pair[0] not in copied)
            result = kept | {pair for pair in other if pair[0] in copied}
        if result in pairs:
            raise ValueError(f"several series on the left of {name} match the same labels")
        pairs[result] = (value, right[other])
    return pairs


def _make_label_filter(names: Sequence[str], *, keep: bool) -> Callable[[Labels], Labels]:
    """Return a function that keeps, or drops, the named labels of a series."""
    return lambda labels: frozenset(pair for pair in labels if (pair[0] in names) == keep)


def _compile_label_matcher(matcher: syntax.Matcher) -> Callable[[Labels], bool]:
    name, kinds = matcher.name, syntax.MatchOp
    literal = matcher.op in (kinds.Equal, kinds.NotEqual)
    positive = matcher.op in (kinds.Equal, kinds.Re)
    try:
        pattern = re.compile(
            re.escape(matcher.value) if literal else _from_re2(matcher.value), re.ASCII
        )
    except (re.error, KeyError):
        raise _unsupported_promql_error(str(matcher)) from None
    return lambda labels: bool(pattern.fullmatch(dict(labels).get(name, ""))) == positive


def _from_re2(pattern: str) -> str:
    """Expand the POSIX classes of an RE2 pattern for Python. Raises KeyError if one is negated."""

    def expand_posix_character_classes(brackets: re.Match[str]) -> str:
        return re.sub(r"(?<=.)\[:(\^?\w+):\]", lambda name: _POSIX_CLASSES[name[1]], brackets[0])

    return re.sub(
        r"\\.|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]\\])*+\]", expand_posix_character_classes, pattern
    )


def _unsupported_promql_error(what: str) -> ValueError:
    return ValueError(f"{what} is supported only by Prometheus, not by the node")
