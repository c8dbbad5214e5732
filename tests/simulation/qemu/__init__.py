"""The launcher and the QEMUs of a simulated host. ``test_contract.py`` holds them to the real ones."""
