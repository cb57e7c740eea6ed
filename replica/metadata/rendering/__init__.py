"""Text, HTML, pandas and Graphviz renderings of metadata objects and query results."""
