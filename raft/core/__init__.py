"""The Raft protocol as a deterministic state machine without I/O.

Nothing in this package reads a clock, creates its own random numbers, touches a file or a socket,
logs, or starts a thread. `server.Server` is one Raft server. It has one entry point:

    outputs = server.step(events, now)

The node that hosts it collects the `events` of one reactor turn, passes them in with the monotonic
time, and carries out the fields of the returned `Outputs` in order. The same state, events and time
always give equal outputs.

**The input** is a closed union, `events.Event`: messages from peers, completed saves, proposals,
reads, and a few administrative requests. **The output** is one immutable value, `outputs.Outputs`,
whose docstring says what the node must do with each field.

**Saves are identified by tickets.** Everything that must become durable is returned in
`Outputs.save` with a *ticket*, the next number of one increasing sequence. The event `Saved(n)`
reports that all saves up to ticket n are on disk. A message whose `after` is n is sent only then;
this applies to votes, acknowledgements, and any message that reveals a new term. Unlike a log
index, a ticket cannot confuse an entry with an earlier one that was truncated and overwritten.

**The core sees ranges of entries, not payloads.** Its log holds terms, sizes and configurations,
and the payloads stay in the node. A proposal comes in as a count, an AppendEntries goes out as an
index range, and received entries are summarized before they reach the core.

**Time** comes in as `now` and goes out as `next_deadline`. **Randomness** comes from one
`random.Random` that is passed in at the start.

The modules follow the chapters of Ongaro's dissertation:

- `server`: the state of Figure 2, the dispatch of messages, and the methods that change the state.
- `elections`: votes, pre-vote, stickiness (3.4, 4.2.3, 9.6).
- `replication`: AppendEntries from both ends, commitment, check-quorum (3.5, 3.6, 6.2).
- `reads`: ReadIndex and leader leases (6.4). `transfer`: leadership transfer (3.10).
- `failover`: replacing a crashed leader without waiting for a timeout.
- `keepalives`: the messages that a server sends while it is busy in its state machine.
- `ordinary`: the fast path for events in the steady state.
- `membership`: configuration changes (4). `bootstrap`: elections of a new cluster.
- `snapshots`: compaction and InstallSnapshot (5.1). `configuration`: majorities (4.3).
- `log`, `progress`, `roles`: the data structures. `messages`, `events`, `outputs`: the values that
  go in and out.
"""
