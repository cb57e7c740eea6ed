"""The query engine behind `find` and `lineage`: filter language, planning, index selection and paging."""
