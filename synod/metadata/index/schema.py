"""The tables of the index."""

from __future__ import annotations

from typing import Final

FORMAT: Final = 3
"""Raise it when a table or the meaning of a projection changes. A file of another format or release is emptied."""

SCHEMA: Final = """
-- The position up to which the store's changes are recorded below.
CREATE TABLE checkpoint (content BLOB NOT NULL);

-- `listed` is the revision of the first listing, and 0 before it. `removed` is that of the last deletion in a topic.
CREATE TABLE partitions (
    id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE,
    listed INTEGER NOT NULL DEFAULT 0, removed INTEGER NOT NULL DEFAULT 0, size INTEGER NOT NULL DEFAULT 0, used REAL
);
CREATE TABLE topics (
    topic TEXT, partition INTEGER REFERENCES partitions ON DELETE CASCADE, PRIMARY KEY (topic, partition)
) WITHOUT ROWID;
CREATE INDEX topics_by_partition ON topics (partition);

-- `pending` is the revision of a write that may have changed `member`, and 0 once that has been checked.
-- An id is never reused, because a search may still have it after it has unlocked the partition.
CREATE TABLE entries (
    id INTEGER PRIMARY KEY AUTOINCREMENT, partition INTEGER NOT NULL REFERENCES partitions ON DELETE CASCADE,
    key NOT NULL, member INTEGER NOT NULL, pending INTEGER NOT NULL, UNIQUE (key, partition)
);
CREATE INDEX entries_by_partition ON entries (partition, pending);

-- The last change of each aspect of an entry.
CREATE TABLE changes (
    entry INTEGER REFERENCES entries ON DELETE CASCADE, aspect INTEGER, partition INTEGER, revision INTEGER,
    PRIMARY KEY (entry, aspect)
) WITHOUT ROWID;
CREATE INDEX changes_by_revision ON changes (partition, aspect, revision);

CREATE TABLE dependencies (
    key, aspect INTEGER, entry INTEGER REFERENCES entries ON DELETE CASCADE, PRIMARY KEY (key, aspect, entry)
) WITHOUT ROWID;
CREATE INDEX dependencies_by_entry ON dependencies (entry);

-- A value as it was at `revision`. It is current unless its entry has a later change in one of its aspects.
CREATE TABLE cells (
    entry INTEGER REFERENCES entries ON DELETE CASCADE, projection INTEGER, partition INTEGER, revision INTEGER,
    rank, value BLOB, PRIMARY KEY (entry, projection)
);
CREATE INDEX cells_by_rank ON cells (projection, partition, rank, entry);

-- At `revision`, every member had a current cell; 0 if that has never been so.
CREATE TABLE projections (
    partition INTEGER REFERENCES partitions ON DELETE CASCADE, projection INTEGER, revision INTEGER, used REAL,
    PRIMARY KEY (partition, projection)
) WITHOUT ROWID;

-- Empty between transactions.
CREATE TABLE incoming (key, label, revision INTEGER);
"""
