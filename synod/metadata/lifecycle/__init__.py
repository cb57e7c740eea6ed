"""Only for the pickles of runs that name it. The code is in `synod.metadata.runs.lifecycle`."""
