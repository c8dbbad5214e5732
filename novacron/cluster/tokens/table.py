"""The table ``api_token`` of the shared database: hashes of the tokens that every node accepts."""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Iterator
from typing import Any, Final

from novacron.cluster.tokens.lookups import ClusterTokensUnavailableError
from novacron.database import Database
from novacron.database.store import (
    DatabaseLimitError,
    DatabaseTransientError,
    DatabaseUnavailableError,
)
from novacron.record import Record
from novacron.security.access.roles import Role
from novacron.security.access.token_policy import RETENTION_SECONDS, Token
from novacron.security.errors import TokenLimitError

MAX_TOKENS: Final = 10_000
"""Valid tokens per cluster. Each is read individually, so this only bounds listings."""
QUERY_TIMEOUT_SECONDS: Final = 2.0
"""Short, because unauthenticated requests wait for it."""


_COLUMNS = "id, name, role, hash, resources, created, created_by, expires, revoked, former"


class TokenRow(Record):
    token: Token
    created_by: str
    fingerprint: bytes
    """A hash of the whole row, which changes with any column."""


class TokenTable:
    """Queries on ``api_token``; an outage raises ClusterTokensUnavailableError."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def read(self, id: str) -> TokenRow | None:
        """Return the API token row with *id*, or None."""
        sql = f"SELECT {_COLUMNS} FROM api_token WHERE id = :id"
        with _map_outage_errors("check the cluster token"):
            row = await self._database.store.fetch_one(
                sql, {"id": id}, timeout_seconds=QUERY_TIMEOUT_SECONDS
            )
        return None if row is None else _parse_token_row(row)

    async def list_rows(self) -> list[TokenRow]:
        sql = f"SELECT {_COLUMNS} FROM api_token ORDER BY created, id"
        with _map_outage_errors("list the tokens"):
            found = await self._database.store.fetch_all(
                sql, limit=2 * MAX_TOKENS, timeout_seconds=2 * QUERY_TIMEOUT_SECONDS
            )
        return [_parse_token_row(row) for row in found]

    async def insert(self, token: Token, created_by: str) -> None:
        """Store *token* and purge old expired or revoked ones. Raises TokenLimitError."""
        sql = "DELETE FROM api_token WHERE revoked < :horizon OR expires < :horizon"
        await self._execute_token_update("create", sql, horizon=token.created - RETENTION_SECONDS)
        with _map_outage_errors("create the token"):
            row = await self._database.store.fetch_one(
                "SELECT count(*) FROM api_token WHERE revoked IS NULL"
                " AND (expires IS NULL OR expires > :now)",
                {"now": token.created},
                timeout_seconds=QUERY_TIMEOUT_SECONDS,
            )
        if row is not None and row[0] >= MAX_TOKENS:
            raise TokenLimitError(
                "cannot create the token",
                why=f"the cluster already has {MAX_TOKENS} valid tokens",
                remedy="revoke some with `novacron token revoke --cluster`",
            )
        await self._execute_token_update(
            "create",
            f"INSERT INTO api_token ({_COLUMNS}) VALUES (:id, :name, :role, :hash, :resources,"
            " :created, :created_by, :expires, NULL, '[]')",
            id=token.id,
            name=token.name,
            role=token.role.value,
            hash=token.hash.hex(),
            resources=json.dumps(token.resources),
            created=token.created,
            created_by=created_by,
            expires=token.expires,
        )

    async def replace(self, before: Token, after: Token) -> bool:
        """Store a rotated token; return False if *before* was rotated or revoked meanwhile."""
        return await self._execute_token_update(
            "rotate",
            "UPDATE api_token SET hash = :hash, expires = :expires, former = :former"
            " WHERE id = :id AND hash = :before AND revoked IS NULL",
            id=after.id,
            before=before.hash.hex(),
            hash=after.hash.hex(),
            expires=after.expires,
            former=json.dumps([[hash.hex(), until] for hash, until in after.former]),
        )

    async def revoke(self, id: str, now: float) -> bool:
        """Mark a token as revoked; return whether it exists."""
        sql = "UPDATE api_token SET revoked = COALESCE(revoked, :now) WHERE id = :id"
        return await self._execute_token_update("revoke", sql, now=now, id=id)

    async def _execute_token_update(self, verb: str, sql: str, **parameters: Any) -> bool:
        with _map_outage_errors(f"{verb} the token"):
            return (
                await self._database.store.execute(
                    sql, parameters, timeout_seconds=QUERY_TIMEOUT_SECONDS
                )
                > 0
            )


def _parse_token_row(row: tuple[Any, ...]) -> TokenRow:
    id, name, role, hash, resources, created, created_by, expires, revoked, former = row
    token = Token(
        id,
        name,
        Role(role),
        bytes.fromhex(hash),
        created,
        expires,
        revoked,
        tuple(json.loads(resources)),
        tuple((bytes.fromhex(known), until) for known, until in json.loads(former)),
    )
    return TokenRow(token, created_by, hashlib.sha256(json.dumps(row).encode()).digest())


@contextlib.contextmanager
def _map_outage_errors(action: str) -> Iterator[None]:
    """Convert transient database errors to ClusterTokensUnavailableError; let others pass."""
    try:
        yield
    except (DatabaseUnavailableError, DatabaseTransientError, DatabaseLimitError) as error:
        raise ClusterTokensUnavailableError(
            f"cannot {action} now",
            why=f"the database that holds cluster tokens is unavailable: {error.what}"
            + (f" ({error.why})" if error.why else ""),
            remedy="retry when the database is back, or use a node token (`novacron token create` on the node), which does not need it",
            key="database.engine",
        ) from error
