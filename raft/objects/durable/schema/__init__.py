"""Compares a release's types with the recorded ones, and reads rows without their classes."""
