"""Fault injection: random faults, multi-fault scenarios, and their application to a simulated cluster."""
