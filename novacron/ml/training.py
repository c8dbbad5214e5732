"""Training runs in a process of its own: it takes no turn from the node, and can be ended at any moment.

The process (:mod:`novacron.ml.trainer`) reads a job in JSON and answers with lines of JSON.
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

FEWEST_LIVES: Final = 50
"""Machines that curves are learned from or judged by."""


async def run_training(
    job: JsonObject, active: Any, progress: Callable[[float], None]
) -> JsonObject:
    """The new ``weights``, their ``card``, and whether they are ``better`` than the *active* model and the
    simple rules. Raises ModelError."""
    start = partial(
        trio.run_process,
        [sys.executable, "-P", "-X", "utf8", "-m", "novacron.ml.trainer"],
        stdin=await trio.to_thread.run_sync(_encoded, job, active),
        stdout=subprocess.PIPE,
        check=False,
        # One thread also makes the sums, and so the weights, the same each time.
        env=os.environ | {"OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1"},
    )
    said: JsonObject = {}
    async with trio.open_nursery() as nursery:
        process = await nursery.start(start)
        rest = b""
        async with process.stdout:
            async for chunk in process.stdout:
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    said |= json.loads(line)
                progress(said.get("done", 0.0))
    if "refused" in said:
        raise ModelRefusedError(
            f"cannot train the model {job['model']}",
            why=said["refused"],
            remedy="name other traces on the node"
            if job["traces"]
            else "train when the node has seen more",
        )
    if "weights" not in said:
        raise ModelUnavailableError(
            f"the training of the model {job['model']} broke off",
            why=f"its process ended with status {process.returncode}",
            remedy="see the node's standard error, and whether memory was short",
        )
    return said


def _encoded(job: JsonObject, active: Any) -> bytes:
    from novacron.ml.weights import pack

    return json.dumps(job | {"active": active and base64.b64encode(pack(active)).decode()}).encode()
