"""Create the table of audit log checkpoints, stored where the node cannot rewrite them."""

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Create the audit checkpoint table."""
    op.create_table(
        "audit_anchor",
        sa.Column("node_id", sa.Text, primary_key=True),
        sa.Column("seq", sa.BigInteger, primary_key=True, autoincrement=False),
        # Part of the key: two different hashes for one record are evidence, so both are stored.
        sa.Column("hash", sa.Text, primary_key=True),
        sa.Column("recorded", sa.Double, nullable=False),
    )
