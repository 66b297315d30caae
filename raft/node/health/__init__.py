"""Monitoring of a node: its status, slowness, outages and divergence from the cluster.

This package observes the other components and produces the status and warnings. It transfers
leadership away from an unhealthy leader, and stops a node whose state has diverged. It never
changes the application's replicated data.
"""
