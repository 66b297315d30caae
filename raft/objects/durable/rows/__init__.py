"""The fields that a class declares, and the rows that one call reads and changes."""
