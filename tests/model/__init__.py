"""The model-based test of the metadata layer. [tests/README.md](../README.md#the-metadata-model) describes it."""
