"""Watches: every revision once and in order, whatever becomes of replicas and connections."""
