"""What a run records by itself: its output, its provenance and its system metrics, with secrets masked."""
