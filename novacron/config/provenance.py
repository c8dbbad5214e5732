"""Where the value of a key came from."""

from __future__ import annotations

from typing import Any

from novacron.pacing import cluster_size, timeouts
from novacron.record import Record

OTHER_VARIABLES = frozenset(
    {"NOVACRON_ARGS", "NOVACRON_CONFIG", "NOVACRON_CONTEXT", "NOVACRON_PROJECT"}
    # The OpenTofu provider reads these.
    | {"NOVACRON_CA_FILE", "NOVACRON_ENDPOINTS", "NOVACRON_TOKEN", "NOVACRON_TOKEN_FILE"}
    | {"NOVACRON_KEEP_DATA_DISKS"}
    | {cluster_size.VARIABLE, timeouts.VARIABLE}
)
"""Valid variables that set no key. systemd passes NOVACRON_ARGS from its environment file."""


class Source(Record):
    """The origin of a configuration value; ``str()`` formats it for the operator."""

    layer: str
    """``default``, ``profile``, ``file``, ``environment``, ``command line`` or ``restored``."""
    name: str = ""  # the profile, file, variable or flag
    line: int = 0  # 1-based; 0 if not applicable
    column: int = 0

    def __str__(self) -> str:
        if self.layer == "file":
            return f"{self.name}:{self.line}" if self.line else self.name
        if self.layer == "profile":
            return f"profile {self.name} (dwcp.mode)"
        return self.name or self.layer


DEFAULT = Source("default")


class Entry(Record):
    """A value as a layer gave it, not yet validated."""

    value: Any
    source: Source


Path = tuple[str, ...]
"""A key as its parts: ``("api", "port")``."""


class Override(Record):
    """A value from the command line, set by ``--set KEY=VALUE`` or a dedicated flag."""

    key: str
    value: Any
    """A string is parsed like an environment variable; other types are used as is."""
    flag: str = "--set"
