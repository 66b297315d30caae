"""Reads the code of the application, to find what it uses. The answer can be "unknown"."""
