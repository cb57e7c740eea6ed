"""Aliases that keep the names of earlier releases working."""

from .model import MigrationCounts

Moved = MigrationCounts
