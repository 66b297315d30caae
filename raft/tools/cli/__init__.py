"""The commands `raft bench`, `raft chaos` and `raft check`."""

EXAMPLES = """\
raft check history.jsonl
raft chaos --minutes 1
raft bench W1 --runs 1
""".splitlines()
