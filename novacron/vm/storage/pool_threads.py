"""Runs blocking calls on a pool's directory in threads, so that a hung mount delays no other pool."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import TypeVar

import trio

from novacron.pacing import stalls
from novacron.vm.storage.pool import Pool, pool_timeout_error, pool_unavailable_error
from novacron.vm.storage.pool_identity import PoolMismatchError

Result = TypeVar("Result")

TIMEOUT_SECONDS = 10.0  # an unreachable file server would otherwise block the caller forever
MAX_VOLUME_THREADS = 32


class PoolThreads:
    def __init__(self) -> None:
        self._limiters = defaultdict[str, trio.CapacityLimiter](lambda: trio.CapacityLimiter(2))
        self._volume_limiters = defaultdict[str, trio.CapacityLimiter](
            lambda: trio.CapacityLimiter(MAX_VOLUME_THREADS)
        )

    async def run(
        self, pool: Pool, function: Callable[[Pool], Result], *, on_volumes: bool = False
    ) -> Result:
        """Run a short blocking *function* on *pool*. Raises PoolUnavailableError on timeout or OSError.

        Calls *on_volumes* have their own threads: an NFS server holds them up while a dead host's
        lease lasts, and that must not make the whole pool absent.
        """
        limiter = (self._volume_limiters if on_volumes else self._limiters)[pool.name]
        if not pool.path.is_absolute():
            raise pool_unavailable_error(pool.name, f"{pool.path} is not an absolute path")
        try:
            with stalls.fail_after(TIMEOUT_SECONDS):
                return await trio.to_thread.run_sync(
                    function, pool, abandon_on_cancel=True, limiter=limiter
                )
        except trio.TooSlowError:
            raise pool_timeout_error(pool) from None
        except PoolMismatchError as exc:
            raise pool_unavailable_error(
                pool.name,
                str(exc),
                f"mount the pool; if the directory is new or was replaced on purpose, run `novacron pool accept {pool.name}`",
            ) from exc
        except FileNotFoundError as exc:
            why = f"directory {pool.path} does not exist; it may not be mounted"
            raise pool_unavailable_error(
                pool.name, why, "mount the pool, or create the directory"
            ) from exc
        except OSError as exc:
            raise pool_unavailable_error(
                pool.name, f"{exc.filename or pool.path}: {exc.strerror}"
            ) from exc
