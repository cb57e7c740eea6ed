"""Query results as graphs and as the data frame of runs."""
