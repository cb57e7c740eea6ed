"""Aliases that keep the names of earlier releases working."""

from replica.gateways.etcd.migration.model import MigrationCounts

Moved = MigrationCounts
