"""Timers, schedules and passes: when each is due, and how the leader runs it."""
