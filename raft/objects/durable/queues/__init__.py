"""The jobs that commands enqueue, and the classes of their values."""
