"""The `synod data` commands for data sets."""
