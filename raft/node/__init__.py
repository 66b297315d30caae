"""One node of a cluster, around its core.

`turn` moves the core: events in, one step, its outputs carried out. `log` has the bytes of entries,
`requests` what waits for an answer, `snapshots` the states that travel. `callers` takes what is
asked, `members` knows the other servers, `health` whether all is well, `rescue` helps in need.
A part gets a `context.NodeContext` and what else it needs; `assembly` makes them for `service`.
"""
