"""The consensus log: promises and accepted values, synced to disk before they are acknowledged."""
