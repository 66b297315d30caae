"""The built-in state machines: `kv` (the default), `coordination`, `sqlite`, `echo` and `stack`."""
