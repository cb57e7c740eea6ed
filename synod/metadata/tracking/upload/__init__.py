"""The upload of a spool's records, each exactly once: by its own process, by its successor, or by ``synod md sync``."""
