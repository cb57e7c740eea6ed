"""Structural types for the parts of the metadata store that this package uses.

`synod.metadata` imports this package to read and write files, so nothing here may import `synod.metadata`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol, runtime_checkable

ANNOTATION: Final = "synod.annotation"
SPLIT: Final = "synod.split"
"""The artifact types whose rows a package joins to its data set."""

MADE_BY: Final = "made_by"
"""The property of an annotation that names the data tool whose result it holds, such as ``synod data check``."""

REPAIR: Final = "synod.repair"
"""The property of a version that corrects the one that it depends on. It holds the number of corrected ``cells``."""


class Artifact(Protocol):
    """See `synod.metadata.Artifact`."""

    @property
    def id(self) -> int: ...
    @property
    def type(self) -> str: ...
    @property
    def name(self) -> str | None: ...
    @property
    def label(self) -> str: ...
    @property
    def version(self) -> str: ...
    @property
    def state(self) -> str: ...
    @property
    def uri(self) -> str: ...
    @property
    def digest(self) -> str: ...
    @property
    def properties(self) -> dict[str, Any]: ...
    @property
    def custom(self) -> dict[str, Any]: ...


@runtime_checkable
class OpenedVersion(Protocol):
    """`synod.datasets.content.Data`, for code that must not pay for importing it."""

    @property
    def split_name(self) -> str: ...
    @property
    def artifact(self) -> Artifact: ...


class Metadata(Protocol):
    """See `synod.metadata.Metadata`."""

    @property
    def define_type(self) -> Callable[..., object]: ...
    @property
    def draft(self) -> Callable[..., Artifact]: ...
    @property
    def publish(self) -> Callable[..., Artifact]: ...
    @property
    def edges(self) -> Callable[..., Any]: ...
    @property
    def execution(self) -> Callable[..., Any]: ...
    @property
    def get(self) -> Callable[..., Any]: ...
    @property
    def open(self) -> Callable[..., Any]: ...
    @property
    def resolve(self) -> Callable[..., Artifact]: ...


def is_report(annotation: Artifact) -> bool:
    """Return True for the result of a data tool, which describes a version and does not annotate its samples."""
    return str(annotation.custom.get(MADE_BY, "")).startswith("synod data ")
