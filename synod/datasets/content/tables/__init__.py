"""Files as tables: format detection, scans, filters, joins, data frames and workbooks."""
