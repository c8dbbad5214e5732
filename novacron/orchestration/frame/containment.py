"""Error isolation: a failure on one VM, pool or image must not stop work on the others."""

from __future__ import annotations

from novacron.orchestration.frame.controller import log_error, report_error


class contained:
    """Log an exception in the block as "cannot *action*", and continue after the block.

    Inside a loop or a controller, the exception becomes its last error.
    """

    def __init__(self, action: str, vm: str = "") -> None:
        self._action = action
        self._vm = vm

    def __enter__(self) -> None:
        return

    def __exit__(self, kind: object, exc: BaseException | None, traceback: object) -> bool:
        if not isinstance(exc, Exception):
            return False
        log_error(self._action, exc, self._vm)
        report_error(exc, f"{self._action} ({self._vm})" if self._vm else self._action)
        return True
