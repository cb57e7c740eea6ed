"""The commands that operate a cluster, such as ``synod cluster`` and ``synod member``, and what they share."""
