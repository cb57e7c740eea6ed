"""What only the replica that leads does, unasked: it ends leases, and has old revisions given up."""
