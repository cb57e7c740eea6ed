"""Local files, for all packages: atomic writes, locks, temporary files, text files, and a cluster's directory."""
