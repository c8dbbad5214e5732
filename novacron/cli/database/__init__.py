"""``novacron database``: check, migrate, back up, restore and copy the database."""
