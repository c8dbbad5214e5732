"""The guest that reads files from backups. See ``docs/internals/file-reader.md``."""
