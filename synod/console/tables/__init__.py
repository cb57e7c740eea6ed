"""The data of tables: columns, the groups, labels and nesting of runs, and previews of data sets."""
