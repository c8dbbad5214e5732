"""Runs Alembic migrations. Import only when one is pending: the import takes 300 ms."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from alembic import command
from alembic.config import Config
from sqlalchemy import create_engine
from sqlalchemy.exc import DBAPIError
from sqlalchemy.pool import StaticPool

from novacron.database import schema

_alembic_lock = threading.Lock()
"""Alembic stores the running migration in a module-level proxy."""


class Migrator:
    """Runs migrations in the caller's transaction, on an autocommit driver connection *raw*.

    Create it before that transaction begins: SQLAlchemy first queries the server, then ends any
    open transaction.
    """

    def __init__(self, dialect: str, raw: Any) -> None:
        engine = create_engine(
            f"{dialect}://", creator=lambda: raw, poolclass=StaticPool, pool_reset_on_return=None
        )
        with _unwrap_sqlalchemy_errors():
            self._connection = engine.connect()
        # Sends nothing and is never ended; it tells Alembic that the caller commits.
        self._connection.begin()

    def upgrade(self, revision: str = "head") -> None:
        """Bring the schema to *revision* without committing. Raises the driver's errors."""
        config = Config(attributes={"connection": self._connection})
        config.set_main_option("script_location", str(schema.MIGRATIONS).replace("%", "%%"))
        config.set_main_option("path_separator", "os")
        with _alembic_lock, _unwrap_sqlalchemy_errors():
            command.upgrade(config, revision)


@contextmanager
def _unwrap_sqlalchemy_errors() -> Iterator[None]:
    try:
        yield
    except DBAPIError as error:
        if error.orig is None:
            raise
        raise error.orig from error
