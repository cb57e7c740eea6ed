"""The run layer: experiments, the states of a run, its attempts, and soft deletion."""
