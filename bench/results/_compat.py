"""Names that earlier releases exported from `bench.results`."""

from bench.results.directory import ResultSet, read_results

Folder = ResultSet
read_folder = read_results
