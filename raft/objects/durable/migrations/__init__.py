"""Finds the migrations that are due, and converts the rows for them."""
