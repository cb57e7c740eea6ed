"""Names of earlier releases."""

from .protocol import RegionalLogs

Placed = RegionalLogs
