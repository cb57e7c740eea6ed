"""The upkeep of a store: checks, relocation, free space and the removal of teams."""
