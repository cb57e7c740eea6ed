def cut_off(run):
    """Make a live run log as if it had not seen the store's changes so far."""
    run._started._recorder.newest_revision = lambda: 0
    run._started._recorder.read_revision = lambda: None
    return run
