"""Inspection and repair of a damaged log, and recovery after the loss of a majority."""
