"""The table of operations as gRPC. Imported with the first call."""
