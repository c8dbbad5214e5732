"""NovaCron's benchmarks; run one with ``python -m bench SUBJECT``.

Benchmarks report results and apply no thresholds. ``--help`` or ``README.md`` explains each.
"""
