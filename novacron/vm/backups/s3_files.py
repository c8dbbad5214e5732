"""Direct access to a repository in an S3 bucket."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TypeVar

from novacron.vm.backups.s3_bucket import S3Bucket
from novacron.vm.backups.target_files import TargetFiles

T = TypeVar("T")


class S3Files(TargetFiles):
    async def _sizes(self, folder: str) -> dict[str, int]:
        return await self._with_bucket(lambda bucket: bucket.sizes(folder))

    async def _write(self, path: str, content: bytes) -> None:
        await self._with_bucket(lambda bucket: bucket.write(path, content))

    async def _remove(self, path: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            await self._with_bucket(lambda bucket: bucket.remove(path))

    async def _with_bucket(self, call: Callable[[S3Bucket], T]) -> T:
        def run() -> T:
            with contextlib.closing(S3Bucket(self._location.model_dump())) as bucket:
                return call(bucket)

        return await self._in_thread(run)
