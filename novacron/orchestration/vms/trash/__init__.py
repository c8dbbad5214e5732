"""The trash: what restores, rollbacks and fail-overs displace, kept for a stated time."""
