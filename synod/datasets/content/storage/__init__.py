"""Access to stored files: local paths, object stores through fsspec, and artifact roots behind a console."""
