"""Bookkeeping about other replicas: their feature levels, learner catch-up and log retention."""
