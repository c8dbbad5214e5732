"""The three sets of tests, which `tests/suites.toml` defines, and the commands that run them."""
