"""Monitoring of a node: its slowness, its outages, and the health reports of the members.

This package observes the other components and produces warnings. It transfers leadership away from
an unhealthy leader. It never changes the application's replicated data.
"""
