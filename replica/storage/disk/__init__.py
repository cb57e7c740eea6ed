"""Low-level disk helpers: LMDB environments, crash-safe file operations and free-space checks."""
