"""Access control that clients, replicas and consoles share: password hashing, and the naming convention of teams."""
