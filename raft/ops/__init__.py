"""Operating a node: its HTTP server, status page, metrics, problem reports and process log."""
