"""Examples of the metadata store. `digits` needs the extra ``examples``, and `sql` the extra ``inspection``."""
