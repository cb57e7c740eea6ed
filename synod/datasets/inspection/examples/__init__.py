"""The SQL grammar and the character-level RNN that the example of model inspection uses."""
