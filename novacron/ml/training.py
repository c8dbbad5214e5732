"""Runs training in a subprocess, which does not block the node and can be killed at any time.

The process (:mod:`novacron.ml.trainer`) reads a JSON job and writes JSON lines.
"""

from __future__ import annotations

import base64
import json
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import trio

from novacron.component import JsonObject
from novacron.ml.errors import ModelRefusedError, ModelUnavailableError

MIN_LIFETIMES: Final = 50


async def run_training(
    job: JsonObject, active: Any, progress: Callable[[float], None]
) -> JsonObject:
    """Train a model in a subprocess; return ``weights``, ``card`` and ``better``.

    ``better`` is whether it beats the *active* model and the simple rules. Raises ModelError.
    """
    start = partial(
        trio.run_process,
        [sys.executable, "-P", "-X", "utf8", "-m", "novacron.ml.trainer"],
        stdin=await trio.to_thread.run_sync(_encode_training_job, job, active),
        stdout=subprocess.PIPE,
        check=False,
        # A single thread also makes the sums, and thus the weights, reproducible.
        env=os.environ | {"OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1"},
    )
    output: JsonObject = {}
    async with trio.open_nursery() as nursery:
        process = await nursery.start(start)
        rest = b""
        async with process.stdout:
            async for chunk in process.stdout:
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    output |= json.loads(line)
                progress(output.get("done", 0.0))
    if "refused" in output:
        raise ModelRefusedError(
            f"cannot train model {job['model']}",
            why=output["refused"],
            remedy="choose other bandwidth traces on the node"
            if job["traces"]
            else "train again once the node has collected more data",
        )
    if "weights" not in output:
        raise ModelUnavailableError(
            f"training of model {job['model']} was interrupted",
            why=f"the training process exited with status {process.returncode}",
            remedy="check the node's standard error, and whether the host ran out of memory",
        )
    return output


def _encode_training_job(job: JsonObject, active: Any) -> bytes:
    """Serialise an ML training job and the active weights for the trainer process."""
    from novacron.ml.weights import pack

    return json.dumps(job | {"active": active and base64.b64encode(pack(active)).decode()}).encode()
