"""The import of TensorBoard's event files: `events` reads a run, and `job` adds what the store lacks of it."""
