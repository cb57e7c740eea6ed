"""Calibration: measures the cost constants of the analytic model and of simulated runs on this machine."""
