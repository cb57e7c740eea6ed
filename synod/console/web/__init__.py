"""The HTTP layer: middleware, the URLs of teams, forms, streamed responses, disconnects and TLS certificates."""
