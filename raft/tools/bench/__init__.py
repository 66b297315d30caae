"""The implementation of `raft bench`.

`workloads` defines what is measured, and `runner` measures it on one of the `clusters`. The
`generators` issue operations and time them. They run in a `worker`, which `loader` controls, and
which `inside` puts into a node's own process. `facts` reads the operating system's counters, and
`rows` computes the results.
"""
