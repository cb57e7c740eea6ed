"""Everything that exists for the records of earlier releases. Nothing here writes such a record.

`migration` converts a store of layout 1 or 2 before its first write. `chunks` reads the points of those layouts, which
a reader without write access and a read at an old revision still meet. The other modules stand in for facts that were
not recorded. They stay after a migration, because an old export, backup or spool can arrive at any time.
"""
