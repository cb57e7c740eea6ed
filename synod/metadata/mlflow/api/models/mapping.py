"""How registered and logged models are stored as native objects, and MLflow's rules for their names. No I/O.

- **Registered models**, their **versions**, **aliases** and **stages** are those of `synod.metadata.assets.models`.
  `VersionDetails` is a version's custom property ``mlflow``, and its URI is where its files really are.
- A **prompt** is a registered model with the tag `PROMPT_TAG`. Its versions have that tag too, and no files.
- A **logged model** is an artifact of type ``synod.logged_model`` with native parameters, tags and points, and
  `LoggedDetails` as its custom property ``mlflow``. Points of another run or of a data set form their own metric.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from synod.metadata.assets.aliases import PORTABLE_WORD, RESERVED_WORD
from synod.metadata.assets.renaming import RETIRED
from synod.metadata.assets.stages import STAGES, stage_of
from synod.metadata.assets.versions import ASSET_NAME_BYTES_MAX
from synod.metadata.mlflow.api.entities import Metric, Pair, to_pairs
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.mapping import SPELLING
from synod.metadata.mlflow.api.models.entities import LoggedModelInfo, ModelStatus, ModelVersion
from synod.metadata.mlflow.api.validation import validate_length, validate_pairs
from synod.metadata.model import (
    DESCRIPTION_TAG,
    DETAILS_PROPERTY,
    MODEL_STAGE_TAG,
    NAME_BYTES_MAX,
    Artifact,
    author_of,
)
from synod.metadata.model.identifiers import MODEL_PREFIX
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.tags import PROMPT_CHARACTERS_MAX, TAG_BYTES_MAX, mask_tags, tag_bytes_max

VERSIONS_TAG: Final = "mlflow.modelVersions"
"""On a logged model: the versions that were registered from it, as JSON."""

ALIAS_CHARACTERS_MAX: Final = 255


class VersionDetails(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What MLflow records of a version beyond the native fields."""

    source: str = ""
    storage_location: str = ""
    """What ``source`` resolved to, if that differs."""
    run_id: str | None = None
    run_link: str | None = None
    user_id: str | None = None
    status: str = "READY"
    status_message: str | None = None


class LoggedDetails(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What MLflow records of a logged model beyond the native fields."""

    artifact_uri: str = ""
    status: ModelStatus = "LOGGED_MODEL_PENDING"
    model_type: str | None = None
    source_run_id: str | None = None
    status_message: str | None = None


Details = TypeVar("Details", bound=VersionDetails | LoggedDetails)


def details_of(found: Artifact, kind: type[Details]) -> Details | None:
    """Return the details of an artifact, or None if it was created natively."""
    try:
        return msgspec.convert(found.custom[DETAILS_PROPERTY], kind)
    except (KeyError, msgspec.ValidationError):
        return None


def details_property(details: VersionDetails | LoggedDetails) -> dict[str, Any]:
    """Return the custom properties that store the details."""
    return {DETAILS_PROPERTY: msgspec.to_builtins(details)}


def visible_tags(tags: Mapping[str, str]) -> list[Pair]:
    """Return the native tags that are MLflow's tags too."""
    return to_pairs({key: value for key, value in tags.items() if not is_reserved_tag(key)})


def is_reserved_tag(key: str) -> bool:
    """Return True for a native tag that stores something other than one of MLflow's tags."""
    return key in {DESCRIPTION_TAG, MODEL_STAGE_TAG} or key.startswith(SPELLING)


def to_version(
    name: str, version: Artifact, details: VersionDetails, tags: Mapping[str, str], aliases: Iterable[str] = ()
) -> ModelVersion:
    """Return MLflow's view of a version."""
    return ModelVersion(
        name=name,
        version=version.version,
        creation_timestamp=version.create_time_ms,
        last_updated_timestamp=version.update_time_ms,
        current_stage=stage_of(version, tags.get(MODEL_STAGE_TAG)),
        source=details.source,
        status=details.status,
        status_message=details.status_message,
        user_id=author_of(version) or details.user_id,
        description=tags.get(DESCRIPTION_TAG),
        run_id=details.run_id,
        run_link=details.run_link,
        tags=visible_tags(tags),
        aliases=list(aliases),
    )


def to_logged_info(model: Artifact, tags: Mapping[str, str], experiment_id: str = "") -> LoggedModelInfo:
    """Return MLflow's attributes of a logged model."""
    return LoggedModelInfo(
        model_id=(model.external_id or "").removeprefix(MODEL_PREFIX),
        experiment_id=experiment_id,
        name=model.name or "",
        creation_timestamp_ms=model.create_time_ms,
        last_updated_timestamp_ms=model.update_time_ms,
        tags=visible_tags(tags),
        **msgspec.structs.asdict(details_of(model, LoggedDetails) or LoggedDetails()),
    )


def series_name(metric: Metric, run_id: str, source_run_id: str | None) -> str:
    """Return the name of the native metric that holds a point of a logged model."""
    labels = [run_id, metric.dataset_name or "", metric.dataset_digest or ""]
    return metric.key if labels == [source_run_id, "", ""] else f"{metric.key} {json.dumps(labels, ensure_ascii=False)}"


def validate_model_name(name: str) -> str:
    """Return a name that a model may have. Raises `MlflowError`."""
    if not name.strip():
        raise invalid("Missing value for required parameter 'name'.")
    if len(name.encode()) > ASSET_NAME_BYTES_MAX or "\0" in name:
        raise invalid(f"The name of a model has at most {ASSET_NAME_BYTES_MAX} bytes, and no zero byte.")
    return name


def validate_new_model_name(name: str) -> str:
    """Return a name that MLflow's API may give to a model. Raises `MlflowError`."""
    if "/" in validate_model_name(name) or ":" in name or name == "." or name.startswith(".."):
        raise invalid(f"Invalid model name {name!r}: it must not contain '/' or ':', or be a relative path.")
    if RETIRED.search(name):
        raise invalid(f"Invalid model name {name!r}: names that end in ~deleted-NUMBER are reserved.")
    return name


def validate_alias(name: str, alias: str, *, new: bool = False) -> str:
    """Return the native alias of a model's alias. Raises `MlflowError`."""
    if not PORTABLE_WORD.fullmatch(validate_length("An alias", alias, ALIAS_CHARACTERS_MAX)):
        raise invalid(f"Invalid alias name {alias!r}: use only letters, digits, underscores and dashes.")
    if new and RESERVED_WORD.fullmatch(alias):
        raise invalid(f"The alias name {alias!r} is reserved, because it reads as a version.")
    return validate_alias_length(name, alias)


def validate_alias_length(name: str, alias: str) -> str:
    """Return the native alias of a model's alias. Raises `MlflowError` if it is too long."""
    if len((native := f"{name}@{alias}").encode()) > NAME_BYTES_MAX:
        raise invalid(f"A model's name and its alias {alias!r} together must have under {NAME_BYTES_MAX} bytes.")
    return native


def parse_version(text: str) -> int:
    """Return a version number. Raises `MlflowError`."""
    try:
        return int(text)
    except ValueError:
        raise invalid(f"Parameter 'version' must be an integer, got {text[:80]!r}.") from None


def parse_stage(text: str) -> str:
    """Return a stage in its usual spelling. Raises `MlflowError`."""
    for stage in STAGES:
        if stage.lower() == text.lower():
            return stage
    raise invalid(f"Invalid Model Version stage: {text[:80]}. Value must be one of {', '.join(STAGES)}.")


def validate_model_tags(tags: Iterable[Pair], description: str | None = None) -> dict[str, str]:
    """Return the native tags for MLflow's tags and a description. Raises `MlflowError`."""
    found = validate_tag_sizes(to_pairs(validate_pairs("tag", tags, PROMPT_CHARACTERS_MAX)))
    if description is None:
        return found
    return {DESCRIPTION_TAG: _validate_size("A description", redact_urls(description)), **found}


def validate_tag_sizes(tags: Iterable[Pair]) -> dict[str, str]:
    """Return the native tags for tags with any characters in their keys. Raises `MlflowError`."""
    found = {}
    for each in tags:
        if is_reserved_tag(each.key) or not 0 < len(each.key.encode()) <= NAME_BYTES_MAX or "\0" in each.key:
            raise invalid(f"The tag key {each.key[:80]!r} is reserved, empty or too long: choose another.")
        found[each.key] = _validate_size(
            f"The value of the tag {each.key!r}", each.value or "", tag_bytes_max(each.key)
        )
    return mask_tags(found)


def _validate_size(what: str, text: str, limit: int = TAG_BYTES_MAX) -> str:
    if len(text.encode()) > limit:
        raise invalid(f"{what} exceeds the maximum length of {limit} bytes.")
    return text
