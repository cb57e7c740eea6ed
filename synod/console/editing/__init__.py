"""The forms that write to the store: actions on objects and runs, permanent deletion, and saved views."""
