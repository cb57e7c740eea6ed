"""Runnable examples of the metadata store. `digits` needs the extra ``examples``."""
