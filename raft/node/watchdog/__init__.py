"""The watchdog: a thread that acts for the nodes of a reactor while a state machine blocks it."""
