"""Runs the last release's own tests, and the examples of its manual, against the current code.

A listing of public names shows that a call still exists; these tests show that it still behaves as it did.
"""
