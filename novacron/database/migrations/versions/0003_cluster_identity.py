"""Create the table that identifies a shared database's owner: the cluster CA."""

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Create the cluster identity table."""
    op.create_table(
        "cluster_identity",
        sa.Column("slot", sa.Integer, sa.CheckConstraint("slot = 1"), primary_key=True),
        # The hex SHA-256 of the CA's public key.
        sa.Column("authority", sa.Text, nullable=False),
        sa.Column("created", sa.Double, nullable=False),
        sa.Column("seal", sa.Text, nullable=False),
    )
