"""Metric time series: their points, their summaries, and truncation when a run is resumed."""
