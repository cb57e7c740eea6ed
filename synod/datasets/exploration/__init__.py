"""Profiles and diffs of data set versions.

    profile(md.open("hospital@1.1.0"))
    diff(md.open("hospital@1.0.0"), md.open("hospital@1.1.0"))

Samples are streamed into a temporary DuckDB database, which spills to disk, so memory does not grow with their number.
Files are described by the manifest, and are not read. Both functions need the extra ``data``.
"""

from synod.datasets.exploration.comparison import diff
from synod.datasets.exploration.lineage import record
from synod.datasets.exploration.profiling import profile
from synod.datasets.exploration.results import (
    ColumnDrift,
    ColumnProfile,
    Diff,
    Duplicate,
    Overlap,
    Profile,
    Sample,
    SampleChange,
)

__all__ = [
    "profile",
    "diff",
    "record",
    "Profile",
    "ColumnProfile",
    "Diff",
    "ColumnDrift",
    "SampleChange",
    "Overlap",
    "Duplicate",
    "Sample",
]
