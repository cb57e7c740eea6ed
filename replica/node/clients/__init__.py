"""Client-facing service of a replica: streams, sessions, authorization, writes, reads and watches."""
