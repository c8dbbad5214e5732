"""What `.ci/run` does. It needs only the standard library, because it creates `.venv` itself."""
