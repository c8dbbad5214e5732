"""Backup services that answer every request."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from novacron.orchestration.backups.targets import backup_view
from novacron.vm.backups.index import Backup

TARGET = {"name": "vault", "location": "/mnt/backup"}
SCHEDULE = {
    "name": "nightly",
    "target": "vault",
    "all": True,
    "vms": [],
    "at": "02:00",
    "days": [],
    "keep_last": 0,
    "keep_daily": 7,
    "keep_weekly": 4,
    "keep_monthly": 0,
    "time_zone": "UTC",
    "next_run_at": 1.8e9,
    "problems": [],
}
BACKUP = backup_view("vault", Backup("3f2a9c1e3f2a9c1e", "0a", "web", 1.7e9, {}))


def backups_stand_in(calls: list[tuple[Any, ...]], task: Any) -> SimpleNamespace:
    def service(**responses: Any) -> SimpleNamespace:
        def method(name: str) -> Any:
            async def respond(*arguments: Any) -> Any:
                calls.append((name, *arguments))
                return responses[name]

            return respond

        return SimpleNamespace(**{name: method(name) for name in responses})

    return SimpleNamespace(
        targets=service(
            list={"targets": [TARGET]},
            add=TARGET | {"created": True},
            remove={"deleted": "vault"},
            list_backups={"backups": [BACKUP]},
            delete_backup=task,
        ),
        schedules=service(
            list={"schedules": [SCHEDULE]}, set=SCHEDULE, delete={"deleted": "nightly"}
        ),
        creation=service(create=task),
        restores=service(restore=task, restore_all=task),
        disks=service(replace=task, attach=task, detach=task),
        verification=service(verify=task),
    )
