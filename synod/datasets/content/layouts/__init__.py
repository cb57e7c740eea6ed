"""The layouts of a data set's directory: discovery of its table, splits, partitions and labelled files."""
