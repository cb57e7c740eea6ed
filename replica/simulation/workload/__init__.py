"""Simulated clients, and the history of the operations that they issue."""
