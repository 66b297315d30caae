"""The commands and queries that a class declares: their checks, arguments and results."""
