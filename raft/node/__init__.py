"""One node of a cluster, around its core.

`service` has the public class, `components` what it is made of, and `assembly` builds those. `turn`
moves the core: events in, one step, its outputs carried out. `log` has the bytes of entries,
`requests` what waits for an answer, and `snapshots` the states that travel. `callers` takes
requests, `members` knows the other servers, `health` watches the node, and `rescue` has backups.
"""
