"""Errors of models."""

from __future__ import annotations

from novacron.errors import ConflictError, NotFoundError, NovaCronError, UnavailableError


class ModelError(NovaCronError):
    """In the ML engine."""

    code = "ml.error"


class ModelNotFoundError(ModelError, NotFoundError):
    """There is no such version."""

    code = "ml.not_found"


class ModelRefusedError(ModelError, ConflictError):
    """A version is damaged, or there is nothing to learn from or to go back to."""

    code = "ml.refused"


class ModelUnavailableError(ModelError, UnavailableError):
    """The engine does not serve, or cannot write."""

    code = "ml.unavailable"
