"""The small guest that ``make demo`` and the tests boot. ``python -m guest`` builds it."""
