"""What a replica looks after by itself: its readiness, its files, and whether it holds what the others do."""
