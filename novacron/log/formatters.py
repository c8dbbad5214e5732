"""Formats log records as JSON or plain text, with secrets masked."""

from __future__ import annotations

import json
import logging
import time
import traceback
from typing import Any

from novacron.errors import NovaCronError
from novacron.log import spans
from novacron.log.redaction import mask

MAX_LINE_CHARS = 65536
"""One record must not flood the queue or log consumers."""

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {
    "message",
    "asctime",
    "taskName",  # Python 3.12 adds it.
    "shown",  # For StandardErrorHandler alone.
}

_context: dict[str, str] = {}


def bind(**fields: str) -> None:
    """Put *fields*, such as ``boot_id`` and ``node_id``, into every JSON line from now on."""
    _context.update(fields)


def timestamp(created: float) -> str:
    """Format seconds since the epoch as RFC 3339 in UTC, with milliseconds."""
    # Rounded down once: rounding the parts apart would now and then show the previous second.
    milliseconds = int(created * 1000)
    seconds, rest = divmod(milliseconds, 1000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{rest:03d}Z"


def message_of(record: logging.LogRecord) -> str:
    """Return a record's message, even if its arguments do not match its format."""
    try:
        return record.getMessage()
    except Exception as error:  # A wrong log call must not become the failure it reports.
        return f"{record.msg} (log arguments do not match the format: {error})"


def fields_of(record: logging.LogRecord) -> dict[str, Any]:
    """Return a record's ``extra`` fields and the ids of the current span."""
    fields = {name: value for name, value in vars(record).items() if name not in _STANDARD}
    if span := spans.current():
        fields |= {"trace_id": span.trace_id.hex(), "span_id": span.id.hex()}
    return fields


def exception_of(record: logging.LogRecord) -> dict[str, str] | None:
    """Return a record's exception as text fields, with any code, remedy and key."""
    if not record.exc_info or record.exc_info[1] is None:
        return {"traceback": record.exc_text} if record.exc_text else None
    error = record.exc_info[1]
    text = record.exc_text or "".join(traceback.format_exception(error))
    kind = type(error)
    found = {
        "type": f"{kind.__module__}.{kind.__qualname__}",
        "message": _safe_str(error),
        "traceback": text.rstrip("\n"),
    }
    if isinstance(error, NovaCronError):
        known = {"code": error.code, "remedy": error.remedy, "key": error.key}
        found.update({name: value for name, value in known.items() if value})
    return found


def _safe_str(value: object) -> str:
    try:
        return str(value)
    except Exception:
        return f"<unprintable {type(value).__qualname__}>"


def _make_json_safe(value: Any, depth: int = 0) -> Any:
    """Convert the values that JSON cannot represent to text."""
    if depth > 8:
        return "…"
    if isinstance(value, dict):
        return {_safe_str(name): _make_json_safe(item, depth + 1) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_make_json_safe(item, depth + 1) for item in value]
    if value is None or isinstance(value, bool | int | str):
        return value
    return _safe_str(value)


def _dump_json(line: dict[str, Any]) -> str:
    try:
        return json.dumps(line, default=_safe_str, ensure_ascii=False, allow_nan=False)
    except (ValueError, TypeError, RecursionError):  # NaN, a cycle, a key that is no text.
        return json.dumps(_make_json_safe(line), ensure_ascii=False)


class JsonFormatter(logging.Formatter):
    """One JSON object a line: time, level, logger, message, context, extra fields, exception."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Any] = {
            "time": timestamp(record.created),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": message_of(record),
            **_context,
        }
        for name, value in fields_of(record).items():
            # An extra field must not shadow a built-in one.
            line[f"{name}_" if name in line or name in ("exception", "stack") else name] = value
        exception = exception_of(record)
        if exception is not None:
            line["exception"] = exception
        if record.stack_info:
            line["stack"] = record.stack_info
        text = mask(_dump_json(line))
        if len(text) > MAX_LINE_CHARS:
            text = mask(_dump_json(_truncate_fields(line)))
        # JSON leaves these three alone, but some readers take them for the end of a line; a lone
        # surrogate cannot be written as UTF-8.
        text = text.replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")
        text = text.replace("\x85", "\\u0085")
        return text.encode("utf-8", "backslashreplace").decode("utf-8")


def _truncate_fields(line: dict[str, Any]) -> dict[str, Any]:
    """Truncate the fields of a JSON log line to fit :data:`MAX_LINE_CHARS`."""
    short: dict[str, Any] = {}
    for name, value in line.items():
        # Masked before it is cut: half a secret is not recognised any more.
        text = mask(value if isinstance(value, str) else _dump_json({"": value}))
        short[name] = value if len(text) <= 1024 else f"{text[:1024]}… ({len(text)} characters)"
        if len(short) >= 24:
            break
    return {**short, "truncated": True}


_CONTROLS = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160))}
_CONTROLS[0x2028], _CONTROLS[0x2029] = "\\u2028", "\\u2029"
_CONTROLS[10], _CONTROLS[13], _CONTROLS[9] = "\\n", "\\r", "\\t"
"""A peer's text may end up in a message: it must not clear the screen or forge a line."""


class PlainFormatter(logging.Formatter):
    """``TIME LEVEL logger: message key=value``, tracebacks indented below."""

    def format(self, record: logging.LogRecord) -> str:
        fields = "".join(f" {name}={_safe_str(value)}" for name, value in fields_of(record).items())
        text = (
            f"{timestamp(record.created)} {record.levelname:<8}{record.name}: "
            f"{message_of(record)}{fields}"
        ).translate(_CONTROLS)
        exception = exception_of(record)
        if exception is not None:
            for row in exception["traceback"].splitlines():
                text += "\n    " + row.translate(_CONTROLS)
        text = mask(text)
        if len(text) > MAX_LINE_CHARS:
            text = f"{text[:MAX_LINE_CHARS]}… ({len(text)} characters)"
        return text.encode("utf-8", "backslashreplace").decode("utf-8")
