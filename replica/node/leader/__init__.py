"""Commands that the leader proposes by itself: lease expiry, automatic compaction and feature level upgrades."""
