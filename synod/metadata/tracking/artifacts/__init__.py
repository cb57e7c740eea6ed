"""The files, models and media of a live run: their encoding, their upload, which may wait, and their download."""
