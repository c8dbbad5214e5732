"""Authentication (``token_policy.verify``) and role-based authorization (``policy.decide``)."""
