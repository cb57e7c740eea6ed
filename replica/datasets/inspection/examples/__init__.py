"""End-to-end example of model inspection: a character-level RNN trained on SQL."""
