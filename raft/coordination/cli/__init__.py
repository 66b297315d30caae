"""The commands `raft coordination`, `raft lock` and `raft watch`."""

EXAMPLES = """\
raft lock report -- make report
raft lock deploy --no-wait --ttl 30 -- ./deploy.sh
raft watch config/ --reload
raft watch config/colour --after 1234
raft coordination leases
raft coordination locks --json
raft coordination queues
raft coordination failed mail
raft coordination timers
raft coordination revoke 1234
raft coordination retry mail 1234
raft coordination retry mail --all
raft coordination retry mail --waiting
raft coordination drop mail 1234
raft coordination purge mail
""".splitlines()
