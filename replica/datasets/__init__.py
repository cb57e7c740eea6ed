"""Data set tools: versioned content, error detection and model inspection. Each subpackage has its own extra."""
