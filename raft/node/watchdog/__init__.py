"""The watchdog: a thread that sends keepalives while a state machine blocks the reactor."""
