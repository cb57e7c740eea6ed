"""The `synod md` commands for the metadata store."""
