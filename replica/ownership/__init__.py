"""Ownership of files that several hosts can reach, where a free lock does not prove that its holder is dead.

`mounts` tells local file systems from the rest, `process` identifies a process and decides whether it lives, and
`directory_lock` adds an owner record to a directory's lock. No takeover depends on a timeout or a host name.
"""
