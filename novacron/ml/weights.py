"""Serialises models as numpy ``.npz`` archives without code. Blocks, and imports numpy."""

from __future__ import annotations

import io
from typing import Any

import numpy

from novacron.dwcp.pba.model import LstmModel
from novacron.placement.lifetimes import SurvivalCurves

_CLASSES: dict[str, type[LstmModel | SurvivalCurves]] = {
    "bandwidth": LstmModel,
    "lifetimes": SurvivalCurves,
}


def pack(model: LstmModel | SurvivalCurves) -> bytes:
    """Serialise a model's weights as a compressed ``.npz`` archive."""
    file = io.BytesIO()
    arrays: dict[str, Any] = dict(model.copy_weights())
    numpy.savez_compressed(file, **arrays)
    return file.getvalue()


def unpack(name: str, weights: bytes) -> Any:
    """Load model *name* from its weights and run a test prediction. Raises ValueError."""
    try:
        with numpy.load(io.BytesIO(weights), allow_pickle=False) as arrays:
            model = _CLASSES[name].from_arrays(dict(arrays))
        model.check()
    except Exception as exc:
        # zipfile, zlib and numpy have no error in common.
        raise ValueError(f"invalid model weights ({exc})") from exc
    return model
