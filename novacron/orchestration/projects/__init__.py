"""Projects: what each may use, and its quota.

Begin with ``core.py``, which has the rules. ``rules.py`` applies them in admission, and
``administration.py`` has the commands. The records are in ``frame/records/projects.py``.
"""
