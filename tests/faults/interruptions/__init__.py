"""Kills every command that writes, at each of its steps, and repeats it."""
