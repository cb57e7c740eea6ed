"""Credentials of a cluster: a certificate authority, and access tokens in a file or in the replicated state."""
