"""The console's request handlers, one module for each page: each queries the store and renders a template."""
