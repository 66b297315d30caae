"""The simulated clusters, `SimCluster` and `InProcessCluster`, and their parts."""
