"""The implementation of `raft chaos`, which injects faults into a cluster of real processes.

`proxy` and `mesh` sit between the nodes, so that each link can be cut, slowed or broken separately,
and `cluster` configures nodes that connect through them. `processes`, `cuts` and `changes` define
the faults, and `storm` schedules them at random. Meanwhile `clients` write and read, and record the
answers. Once all faults are healed, `verdict` checks the cluster against those records. `run` ties
these parts together.
"""
