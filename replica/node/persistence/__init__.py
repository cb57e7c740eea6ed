"""What changes where a replica stands: its own snapshots, those of others, the next epoch, joining."""
