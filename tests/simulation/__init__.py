"""Simulation tests: protocols under many seeds and all faults, and planted bugs that must be detected."""
