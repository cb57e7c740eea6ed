"""Replicated access control: users, roles and tokens, and the authorization of commands when they are applied.

The replica that accepts a request authenticates its client, and puts the resulting `Principal` into the command. Every
replica resolves that principal against the auth state at the command's log position, so all reach the same verdict,
and no command that follows a revocation in the log succeeds. A command without a principal is anonymous.

Only expiry needs a clock. The accepting replica checks it.
"""
