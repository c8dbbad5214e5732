"""Converts ``:name`` parameters to ``$1``, and values to and from PostgreSQL's wire format.

Values are sent in binary with their Python type, so the server never guesses: ``int`` is always
``bigint``, which gives 64-bit arithmetic as in SQLite and one prepared statement for all sizes.
Formats: the server's ``*recv`` functions
(https://www.postgresql.org/docs/15/protocol-overview.html).
"""

from __future__ import annotations

import re
import struct
from functools import lru_cache

from psycopg import adapters
from psycopg.abc import AdaptContext
from psycopg.adapt import AdaptersMap, Loader

from novacron.database.store import Parameters, bad_statement_error

INT8, FLOAT8, TEXT, BYTEA, UNKNOWN = 20, 701, 25, 17, 0
"""Object ids of built-in types (``pg_type.dat``). UNKNOWN lets the server infer the type of NULL."""

MAX_CACHED_STATEMENTS = 2000
"""NovaCron has a few hundred statements; generated ones must not exhaust memory."""

_MAX_VALUE_BYTES = 1 << 30

_TOKENS = re.compile(
    r"""
      (?P<skip>
          [eE]'(?:[^'\\]|\\.|'')*'          # a string with escapes
        | '(?:[^']|'')*'                    # a string
        | "(?:[^"]|"")*"                    # a name
        | \$(?P<tag>[A-Za-z_]\w*)?\$.*?\$(?(tag)(?P=tag))\$   # a string between dollars
        | --[^\n]*                          # a comment
        | /\*.*?\*/
        | ::                                # a cast
      )
      | (?<!\w):(?P<name>[A-Za-z_][A-Za-z0-9_]*)
    """,
    re.VERBOSE | re.DOTALL,
)

_pack_int = struct.Struct("!q").pack
_pack_float = struct.Struct("!d").pack


class BoundStatement:
    __slots__ = ("formats", "oids", "sql", "values")

    def __init__(
        self, sql: bytes, oids: tuple[int, ...] = (), values: tuple[bytes | None, ...] = ()
    ) -> None:
        self.sql = sql
        self.oids = oids
        self.values = values
        self.formats = (1,) * len(values)


@lru_cache(MAX_CACHED_STATEMENTS)
def translate(sql: str) -> tuple[bytes, tuple[str, ...]]:
    """Replace ``:name`` parameters with ``$1``, ``$2``, …; return the SQL and the names in order."""
    numbers: dict[str, int] = {}

    def to_positional_parameter(match: re.Match[str]) -> str:
        """Return ``$N`` for a matched ``:name``; leave strings and comments unchanged."""
        name = match["name"]
        if name is None:
            return match[0]
        return f"${numbers.setdefault(name, len(numbers) + 1)}"

    try:
        text = _TOKENS.sub(to_positional_parameter, sql).encode()
    except UnicodeEncodeError as error:
        raise bad_statement_error("the SQL text is not valid Unicode") from error
    if b"\0" in text:
        raise bad_statement_error("the SQL text contains a NUL byte")
    return text, tuple(numbers)


def bind(sql: str, parameters: Parameters | None) -> BoundStatement:
    """Bind *parameters* to *sql*, ignoring unused ones.

    Raises DatabaseInvalidError, without quoting the value, for a missing or unsupported parameter.
    """
    text, names = translate(sql)
    arguments = parameters or {}
    oids: list[int] = []
    values: list[bytes | None] = []
    for name in names:
        try:
            oid, data = _encode_sql_parameter(name, arguments[name])
        except KeyError:
            raise bad_statement_error(f"the parameter :{name} has no value") from None
        except struct.error:
            raise bad_statement_error(f"the parameter :{name} does not fit in 64 bits") from None
        except UnicodeEncodeError:
            raise bad_statement_error(f"the parameter :{name} is not valid Unicode") from None
        if data is not None and len(data) >= _MAX_VALUE_BYTES:
            raise bad_statement_error(f"the value of :{name} is larger than 1 GiB")
        oids.append(oid)
        values.append(data)
    return BoundStatement(text, tuple(oids), tuple(values))


def _encode_sql_parameter(name: str, value: object) -> tuple[int, bytes | None]:
    if isinstance(value, int):
        return INT8, _pack_int(value)
    if isinstance(value, str):
        return TEXT, value.encode()
    if value is None:
        return UNKNOWN, None
    if isinstance(value, float):
        return FLOAT8, _pack_float(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return BYTEA, bytes(value)
    raise bad_statement_error(
        f"the parameter :{name} has the unsupported type {type(value).__name__}"
    )


class _NumericLoader(Loader):
    def load(self, data: bytes | bytearray | memoryview) -> int | float:
        """Parse a ``numeric`` value; a whole one, such as a sum, becomes an int as in SQLite."""
        text = bytes(data)
        return int(text) if text.lstrip(b"-").isdigit() else float(text)


class _BooleanLoader(Loader):
    def load(self, data: bytes | bytearray | memoryview) -> int:
        """Parse a ``boolean`` value as 0 or 1, as the Store interface requires."""
        return int(bytes(data) == b"t")


class _Context:
    """psycopg's default loaders, with the two overrides above."""

    def __init__(self) -> None:
        self.adapters = AdaptersMap(adapters)
        self.adapters.register_loader("numeric", _NumericLoader)
        self.adapters.register_loader("bool", _BooleanLoader)
        self.connection = None


CONTEXT: AdaptContext = _Context()
