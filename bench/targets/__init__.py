"""Benchmark targets: a common interface to start, load, inspect and stop each system under test."""

from bench.targets.base import Target, TargetError, TargetUnavailable, find_target, known_targets

__all__ = ["Target", "TargetError", "TargetUnavailable", "find_target", "known_targets"]
