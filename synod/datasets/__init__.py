"""Data set tools: versioned content, error detection and model inspection. Each has its own optional dependencies."""
