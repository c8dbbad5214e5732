"""The subset of Prometheus templates that annotations need: labels and formatted values."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence


def _format_with_unit_prefix(value: float, base: int, prefixes: Sequence[str]) -> str:
    power = 0
    while base <= abs(value) < math.inf and power + 1 < len(prefixes):
        value, power = value / base, power + 1
    return f"{value:.4g}{prefixes[power]}"


def _humanize_duration(value: float) -> str:
    if not 60 <= abs(value) < math.inf:
        return f"{value:.4g}s"
    whole = int(abs(value))
    text = f"{whole // 86400}d {whole // 3600 % 24}h {whole // 60 % 60}m {whole % 60}s"
    return "-" * (value < 0) + text.removeprefix("0d ").removeprefix("0h ")


_FORMS: dict[str, Callable[[float], str]] = {
    "": lambda value: repr(value).removesuffix(".0"),
    "humanize": lambda value: _format_with_unit_prefix(value, 1000, ("", *"kMGTP")),
    "humanize1024": lambda value: _format_with_unit_prefix(
        value, 1024, ("", "ki", "Mi", "Gi", "Ti", "Pi")
    ),
    "humanizePercentage": lambda value: f"{value * 100:.4g}%",
    "humanizeDuration": _humanize_duration,
}


def expand(template: str, labels: Mapping[str, str], value: float) -> str:
    """Expand an alert template with labels and a value. Raises ValueError if unsupported."""

    def expand_placeholder(action: re.Match[str]) -> str:
        """Return the text for one ``{{ … }}`` placeholder of an alert template."""
        subject, _, form = (part.strip() for part in action[1].partition("|"))
        if (label := re.fullmatch(r"\$labels\.(\w+)", subject)) and not form:
            return labels.get(label[1], "")
        if subject == "$value" and form in _FORMS:
            return _FORMS[form](value)
        if subject == "$value" and (spec := re.fullmatch(r'printf "%(\.\d[fg])"', form)):
            return format(value, spec[1])
        raise ValueError(
            f"the template {action[0]} is supported only by Prometheus, not by the node"
        )

    return re.sub(r"(?s)\{\{(.*?)\}\}", expand_placeholder, template)
