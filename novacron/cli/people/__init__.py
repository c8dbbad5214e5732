"""Commands for logins, users, groups and the identity provider."""
