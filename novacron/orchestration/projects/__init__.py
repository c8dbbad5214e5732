"""Projects: what each may use, and its quotas."""
