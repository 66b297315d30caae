"""One node of a cluster: everything that runs around the Raft core.

`service` has the public class, `components` holds its parts, and `assembly` builds them. `turn`
steps the core and carries out its outputs. `log` has the bytes of the entries, `requests` the
pending writes and reads, and `snapshots` takes and transfers snapshots. `frontend` accepts requests
from callers, `members` tracks the other nodes, `health` monitors this node, and `watchdog` covers
slow state machine calls. `integrity` verifies the state, `upgrades` switches to new code, and
`recovery` has backups and restores. `status` reports on all of them.
"""
