"""The node process, which unlike :mod:`novacron.boot` imports every component."""
