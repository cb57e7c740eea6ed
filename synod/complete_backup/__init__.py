"""Complete backups: the keys and users of a cluster, and the files of all its metadata stores, at one revision.

They join the backup of keys (`replica.backup`) with the repository of files (`synod.metadata.transfer.backup`).

    snapshots   the format, and the choice of a snapshot
    creation    taking one
    scratch     the temporary store from which a snapshot's metadata is read
    locks       mutual exclusion of backups and pruning
    pruning     the removal of old snapshots, and of the blobs that only they need
    files       putting the files back
    visibility  whether the consoles see those files
    extraction  one metadata store of a snapshot, in the form that `synod md restore` reads
    rehearsal   a trial restore
"""
