"""MLflow's limits on names, values and batches."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.errors import invalid, not_found
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.tags import mask_tags
from synod.metadata.storage.transaction import TransactionBuilder

KEY_CHARACTERS_MAX: Final = 250
PARAM_CHARACTERS_MAX: Final = 6000
TAG_CHARACTERS_MAX: Final = 8000
EXPERIMENT_TAG_CHARACTERS_MAX: Final = 20_000
EXPERIMENT_NAME_CHARACTERS_MAX: Final = 500
LOCATION_CHARACTERS_MAX: Final = 2048

BATCH_PARAMS_MAX: Final = 100
BATCH_TAGS_MAX: Final = 100
BATCH_ENTITIES_MAX: Final = 1000

TIME_MAX: Final = (1 << 63) - 1

_PLAIN_KEY: Final = re.compile(r"\w[\w.-]*(?:/\w[\w.-]*)*")
_KEY: Final = re.compile(r"[/\w.\- :]+")


def require(name: str, value: str | None) -> str:
    """Return a required argument. Raises `MlflowError` if it is missing or empty."""
    if not value:
        raise invalid(f"Missing value for required parameter '{name}'.")
    return value


def validate_length(what: str, text: str, most: int) -> str:
    """Return a text of at most ``most`` characters. Raises `MlflowError`."""
    if len(text) > most:
        raise invalid(f"{what} exceeds the maximum length of {most} characters: it has {len(text)}.")
    return text


def validate_key(what: str, key: str) -> str:
    """Return the valid key of a metric, parameter or tag. Raises `MlflowError`."""
    if len(key) <= KEY_CHARACTERS_MAX and _PLAIN_KEY.fullmatch(key):  # a fifth of the time of the checks below
        return key
    validate_length(f"The key of a {what}", require("key", key), KEY_CHARACTERS_MAX)
    if not _KEY.fullmatch(key):
        raise invalid(f"Invalid {what} key {key!r}: use only letters, digits, spaces and the characters _ - . : /")
    if posixpath.normpath(key) != key or key == "." or key.startswith(("..", "/")):
        raise invalid(f"Invalid {what} key {key!r}: it must be a normalized relative path.")
    return key


def validate_pairs(what: str, pairs: Iterable[Pair], most: int) -> dict[str, str]:
    """Return parameters or tags as a dict, with masked URLs; of a repeated key, the last. Raises `MlflowError`."""
    values = {
        validate_key(what, each.key): validate_length(f"The value of the {what} {each.key!r}", each.value or "", most)
        for each in pairs
    }
    return mask_tags(values)


def truncate_pairs(what: str, pairs: Iterable[Pair], most: int) -> dict[str, str]:
    """Like `validate_pairs`, but cut long values, as MLflow does for the parameters and tags of a run."""
    values = mask_tags({validate_key(what, each.key): each.value or "" for each in pairs})
    return {key: value[:most] for key, value in values.items()}


def refuse_url_secret(what: str, location: str) -> None:
    """Raise `MlflowError` if the location of files has a secret, because masking it would make them unreadable."""
    if (masked := redact_urls(location)) != location:
        raise invalid(
            f"{what} {masked} has a password, a token or a signature, which is never stored. "
            "Leave it out, and give the clients their credentials in their environment."
        )


def validate_count(what: str, count: int, most: int) -> None:
    """Raise `MlflowError` if a request has too many items."""
    if count > most:
        raise invalid(f"A request may contain at most {most} {what}, not {count}. Split it into several requests.")


def validate_time(what: str, time_ms: int, least: int = -TIME_MAX) -> int:
    """Return a timestamp that fits 64 bits. Raises `MlflowError`."""
    if not least <= time_ms <= TIME_MAX:
        raise invalid(f"Invalid value {time_ms} for parameter '{what}': it must be from {least} to {TIME_MAX}.")
    return time_ms


async def remove_tag(backend: Backend, txn: TransactionBuilder, identity: int, name: str) -> None:
    """Add the removal of a tag to a transaction. Raises `MlflowError` if the object lacks it."""
    if await txn.get(backend.keys.tag(identity, name)) is None:
        raise not_found(f"No tag with name: {name[:250]}.")
    await backend.tags.write_tags(txn, identity, {name: None})
