"""The object whose methods a node calls, with its tables and indexes."""
