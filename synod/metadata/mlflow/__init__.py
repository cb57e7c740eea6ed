"""Everything that knows MLflow's data model: the translation of its `api`, the `importer` and the `exporter`."""
