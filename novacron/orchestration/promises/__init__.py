"""What holds for a VM, and what a change would do to that; see docs/internals/promises.md.

Begin with ``checker.py``, which asks each feature. ``planner.py`` compares its answers.
"""
