"""Backups of VMs: targets and schedules in the cluster state, and the tasks that use them.

Begin with ``creation.py`` for a backup, or with ``restores.py`` for a restore. ``runner.py`` runs
the schedules by the rules in ``core.py``. The format of a backup is in ``vm/backups/``.
"""
