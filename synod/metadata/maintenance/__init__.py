"""The upkeep of a store: checks, the migration of its layout, relocation, free space and the removal of teams."""
