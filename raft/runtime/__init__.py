"""Support for the process: the reactor's clock, name resolution, logging and temporary files."""
