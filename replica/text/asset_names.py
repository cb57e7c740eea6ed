"""The syntax ``ASSET@SUFFIX`` of versions and aliases, such as ``net@3``, ``iris@1.2.0`` and ``net@production``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple


class QualifiedName(NamedTuple):
    """The name of an asset, and a version's number, ``latest`` or an alias. Either may be empty."""

    asset: str
    suffix: str


def split_name(text: str) -> QualifiedName:
    """Split at the last ``@``, since MLflow allows it in a model's name. A text without one is all suffix."""
    asset, _, suffix = text.rpartition("@")
    return QualifiedName(asset, suffix)


def rename_asset(text: str, new_names: Mapping[str, str]) -> str:
    """Return a version's or an alias's name with the new name of its asset, if that has one."""
    asset = split_name(text).asset
    return new_names.get(asset, asset) + text.removeprefix(asset)


def part_name(label: str) -> str:
    """Return what a package's part is called in the names of columns and splits: its label up to the first ``@``."""
    return label.partition("@")[0]


def without_version(label: str) -> str:
    """Remove the suffix of a model's version, a data set's or a draft: ``@3``, ``@1.2.0`` or ``@draft-7``."""
    return re.sub(r"@(\d+|\d+\.\d+\.\d+|draft-\d+)\Z", "", label)


def looks_like_version(text: str) -> bool:
    """Return True for one word that ends in ``@latest`` or in a version's number."""
    return re.fullmatch(r"\S+@(latest|[\d.]+)", text) is not None
