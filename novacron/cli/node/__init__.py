"""Commands about one node: its process, status, configuration, log, tasks and models."""
