"""Serves the operation table over gRPC. Imported on the first call."""
