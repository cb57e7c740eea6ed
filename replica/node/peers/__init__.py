"""Bookkeeping about other replicas: their disk identities, feature levels, learner catch-up and log retention."""
