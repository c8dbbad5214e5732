"""Who may do what. A token gives its holder a role (``token_policy.verify``), and ``policy.decide``
checks that role against the one table of actions."""
