"""What the console keeps for each store: connections, the derived index, change notifications and merging of points."""
