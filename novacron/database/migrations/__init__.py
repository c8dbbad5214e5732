"""Schema migrations. Imported only by Alembic, when a migration is pending."""
