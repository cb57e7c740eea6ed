"""The model test of several stores, with backup, rollback, cloning, export, import and restore between them."""
