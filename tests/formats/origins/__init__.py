"""A sample of the keys under ``h/`` in layout 3, and of the times at which models were logged. It is never changed."""
