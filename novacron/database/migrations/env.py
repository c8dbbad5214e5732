"""Run by Alembic for each migration; the connection comes from :mod:`novacron.database.migrate`."""

from alembic import context
from sqlalchemy import text

connection = context.config.attributes["connection"]
context.configure(
    connection=connection,
    # One transaction for all migrations: a crash leaves either the old or the new schema.
    transaction_per_migration=False,
    transactional_ddl=True,
)
with context.begin_transaction():
    context.run_migrations()
    if connection.dialect.name == "sqlite":
        # Also in the file header, to distinguish a flipped bit from a newer schema.
        revision = context.get_context().get_current_revision()
        connection.execute(text(f"PRAGMA user_version={int(revision or '0')}"))
