"""The trash: data replaced by restores, rollbacks and fail-overs, retained for a set time."""
