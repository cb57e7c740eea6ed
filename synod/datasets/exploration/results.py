"""The results of `profile` and `diff`. ``msgspec.to_builtins`` converts them to JSON values."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from synod.datasets.content.manifest import PATH

Unit = Literal["rows", "files"]

DRIFT_MIN: Final = 0.1
"""A smaller distance is not reported as drift, however many rows show it."""


class ColumnProfile(msgspec.Struct, frozen=True, kw_only=True):
    """The statistics of one column. Values are given as text, and long ones are truncated."""

    name: str
    type: str
    missing: int
    """Nulls, NaNs and blank texts. No other statistic includes them."""
    distinct: int
    minimum: str | None = None
    """Like `maximum`, it follows the order of ordered text categories if the files agree on one."""
    maximum: str | None = None
    mean: float | None = None
    """Of the finite numbers, like the next three fields."""
    deviation: float | None = None
    quartiles: tuple[float, ...] = ()
    """Approximate above a million rows."""
    histogram: tuple[tuple[float, float, int], ...] = ()
    """The lower edge, the upper edge and the count of equally wide bins."""
    frequent: tuple[tuple[str, int], ...] = ()
    """The most frequent values with their counts; empty if no value repeats."""
    placeholders: dict[str, int] = {}
    """The counts of texts that may mean a missing value, such as ``NA``. See the read option ``missing``."""


class Sample(msgspec.Struct, frozen=True):
    """A row or a file. Its text is its key or path, or else its row number from 1."""

    split: str
    index: int
    """Its zero-based position in that split, or in the version if the split is empty."""
    key: dict[str, str]
    """The values of its key columns, or its ``relative path``."""

    def __str__(self) -> str:
        name = self.key.get(PATH) or ", ".join(f"{column}={value}" for column, value in self.key.items())
        name = name or f"row {self.index + 1}"
        return f"{name} ({self.split})" if self.split else name


class Duplicate(msgspec.Struct, frozen=True):
    """A sample, and the first other one with the same content."""

    sample: Sample
    original: Sample


class Overlap(msgspec.Struct, frozen=True):
    """The number of samples of the split ``second`` whose content also occurs in the split ``first``."""

    first: str
    second: str
    count: int


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """The profile of a version."""

    version: str
    split: str = ""
    unit: Unit
    count: int
    duplicates: int
    """Samples that repeat the content of another, apart from its key and label."""
    columns: tuple[ColumnProfile, ...]
    label: str = ""
    """The column whose classes are counted."""
    classes: dict[str, dict[str, int]] = {}
    """The count of each of the most frequent classes, by split. The split ``""`` stands for all samples."""
    splits: dict[str, int] = {}
    shared: tuple[Overlap, ...] = ()
    duplicate_samples: tuple[Duplicate, ...] = ()
    """The first of the `duplicates`."""
    leaked_samples: tuple[Duplicate, ...] = ()
    """The first samples of each overlap in `shared`."""
    label_counts: dict[str, int] = {}
    """By split, the sum of all classes. It exceeds the samples if each has a list of labels, as for its boxes."""
    empty_columns: dict[str, tuple[str, ...]] = {}
    """By split, the columns that only other splits have values in. It is compared with them without these columns."""
    row_number_columns: tuple[str, ...] = ()
    """The columns that only number the rows. Splits are compared without them."""
    possible_keys: tuple[str, ...] = ()
    """The columns of integers or codes that are unique in each split, if `shared_but_for_keys` is not empty."""
    shared_but_for_keys: tuple[Overlap, ...] = ()
    """If `shared` is empty, what splits share apart from `possible_keys`. It has leaked if those are identifiers."""


class SampleChange(msgspec.Struct, frozen=True):
    """An example of a diff. Of a changed sample, only the key and the changed columns are given."""

    before: dict[str, str | None] | None
    """None if the sample was added."""
    after: dict[str, str | None] | None
    """None if the sample was removed."""


class ColumnDrift(msgspec.Struct, frozen=True, kw_only=True):
    """How the distribution of a column differs between two versions."""

    name: str
    distance: float | None
    """From 0 to 1: the largest difference in the share of some range or set of values. None if a version has no value
    to compare, or if the column holds bytes, lists or records."""
    noise: float = 0.0
    """The distance that two random samples of one distribution, of these sizes, can have by chance."""
    missing: tuple[float, float]
    """The share of missing values, before and after."""
    grows: bool = False
    """True for a key, a row number or a time, whose distribution moves whenever rows are appended."""
    summary: str = ""
    """What has moved, such as ``median 12.2 -> 17.8``; empty unless `distance` exceeds `noise`."""
    shares: tuple[tuple[str, float, float], ...] = ()
    """For a column that `has_drifted`, a few ranges or values, each with its share before and after."""

    def exceeds(self, limit: float) -> bool:
        """Return True if the distance is above a limit, and cannot be explained by chance."""
        return self.distance is not None and self.distance > max(limit, self.noise)

    @property
    def has_drifted(self) -> bool:
        """True if the distance `exceeds` `DRIFT_MIN`."""
        return self.exceeds(DRIFT_MIN)


class Diff(msgspec.Struct, frozen=True, kw_only=True):
    """The differences between two versions. Samples are compared on the columns that both have."""

    before: str
    after: str
    split: str = ""
    split_before: str | None = None
    """The split of `before`, if that is not `split`."""
    unit: Unit
    key: tuple[str, ...]
    """Without one, a changed sample counts as removed and added."""
    added: int
    removed: int
    changed: int
    unchanged: int
    changed_by_column: dict[str, int] = {}
    columns_added: dict[str, str] = {}
    """Their types, by name."""
    columns_removed: dict[str, str] = {}
    columns_retyped: dict[str, tuple[str, str]] = {}
    files: dict[str, int] = {}
    """For two directories, how many of all their files were ``added``, ``removed`` and ``changed``."""
    examples: tuple[SampleChange, ...] = ()
    shared_before: tuple[Overlap, ...] = ()
    shared_after: tuple[Overlap, ...] = ()
    moved: tuple[Overlap, ...] = ()
    """Samples of a split of the later version that were in another split of the earlier one."""
    leaked_samples: tuple[Duplicate, ...] = ()
    """The first samples of each overlap in `shared_after`."""
    moved_samples: tuple[Duplicate, ...] = ()
    """The same for `moved`. The originals are in the earlier version."""
    empty_columns: dict[str, tuple[str, ...]] = {}
    """As in `Profile`, for the splits of both versions."""
    row_number_columns: tuple[str, ...] = ()
    """As in `Profile`."""
    drift: tuple[ColumnDrift, ...] = ()
    """Of each column that both versions have. Those that have drifted come first, the farthest at the top."""

    @property
    def counts(self) -> tuple[int, int]:
        """The number of samples before and after."""
        return self.removed + self.changed + self.unchanged, self.added + self.changed + self.unchanged
