"""The master key, its providers, the keyring that it unlocks, and secret references."""
