"""The data of `Replicated` and `Coordinated`, the base classes that `Durable` has replaced.

Their logs hold commands, which only the application's class can replay. `raft convert` does that
once, while all nodes are stopped. Other packages use three modules:

- `detection` tells a starting node that its directory needs that command.
- `directories` carries it out.
- `conversion` turns a snapshot or a backup into rows, without the class. It reads the stored
  types with `schema` and `specs`.

The others are the replay. Its results must never change, not even the wrong ones.
"""
