"""NovaCron's benchmarks; run one with ``python -m bench SUBJECT``.

Benchmarks report results and apply no thresholds. ``README.md`` explains each result.
"""
