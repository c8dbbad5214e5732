"""Create the table of cluster-wide API tokens, which stores only their hashes."""

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Create the API token table."""
    op.create_table(
        "api_token",
        sa.Column("id", sa.Text, primary_key=True),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("role", sa.Text, nullable=False),
        # SHA-256 in hex, since both engines handle text the same way.
        sa.Column("hash", sa.Text, nullable=False),
        # A JSON list of the resource patterns that restrict the token.
        sa.Column("resources", sa.Text, nullable=False),
        sa.Column("created", sa.Double, nullable=False),
        sa.Column("created_by", sa.Text, nullable=False),
        sa.Column("expires", sa.Double, nullable=True),
        sa.Column("revoked", sa.Double, nullable=True),
        # A JSON list of [hash, until]: secrets that were replaced and are still accepted.
        sa.Column("former", sa.Text, nullable=False),
    )
