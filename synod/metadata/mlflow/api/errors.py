"""`MlflowError`: an error with one of MLflow's error codes."""

from __future__ import annotations

from typing import Final

from synod.metadata.model.errors import MetadataError

STATUSES: Final = {
    "BAD_REQUEST": 400,
    "INVALID_PARAMETER_VALUE": 400,
    "RESOURCE_ALREADY_EXISTS": 400,
    "UNAUTHENTICATED": 401,
    "PERMISSION_DENIED": 403,
    "ENDPOINT_NOT_FOUND": 404,
    "RESOURCE_DOES_NOT_EXIST": 404,
    "RESOURCE_CONFLICT": 409,
    "REQUEST_LIMIT_EXCEEDED": 429,
    "RESOURCE_EXHAUSTED": 429,
    "INTERNAL_ERROR": 500,
    "INVALID_STATE": 500,
    "NOT_IMPLEMENTED": 501,
    "TEMPORARILY_UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504,
}
"""The HTTP status of each error code."""


class MlflowError(MetadataError):
    """A request was rejected by MLflow's rules. ``error_code`` and ``message`` form the body of the response."""

    advice = "correct the request"

    def __init__(self, error_code: str, message: str = "") -> None:
        # Unpickling passes only the message, and restores the attributes afterwards.
        super().__init__(message or error_code)
        self.error_code = error_code
        self.message = message

    @property
    def status(self) -> int:
        """The HTTP status of the response."""
        return STATUSES.get(self.error_code, 500)


def invalid(message: str) -> MlflowError:
    """Return the error for an invalid argument."""
    return MlflowError("INVALID_PARAMETER_VALUE", message)


def not_found(message: str) -> MlflowError:
    """Return the error for a missing entity."""
    return MlflowError("RESOURCE_DOES_NOT_EXIST", message)


def already_exists(message: str) -> MlflowError:
    """Return the error for a name or id that is taken."""
    return MlflowError("RESOURCE_ALREADY_EXISTS", message)
