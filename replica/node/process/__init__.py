"""Runs a replica as an operating system process: signals, exit status, configuration reload and the console."""
