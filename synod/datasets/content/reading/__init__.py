"""The read path: verified reads and downloads of an artifact's files, through the block cache."""
