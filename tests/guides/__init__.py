"""Runs the commands of docs/guide, and compares their output with the pages."""
