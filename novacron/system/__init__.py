"""The process and its host: users, rights, streams, exit statuses and Linux calls."""
