"""Client session: batching, retries, deadlines and exactly-once writes."""
