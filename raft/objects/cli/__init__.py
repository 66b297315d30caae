"""The commands `raft data`, `raft timers`, `raft worker`, `raft release` and `raft convert`."""

EXAMPLES = """\
raft worker mailer:worker
raft worker shop.jobs:worker --context prod
raft convert --machine shop:Shop node1-data node2-data node3-data
raft data tables
raft data get seats A1
raft data scan seats --prefix A
raft data set seats A1 '{"name": "Ada", "price": "12.50"}'
raft data delete seats A1
raft data export seats seats.jsonl
raft data import seats seats.jsonl
raft timers list --failing
raft timers cancel A1
raft timers resume A1
raft timers release
raft release describe shop:Shop --worker mailer:worker > release.json
raft release check release.json shop:Shop --worker mailer:worker
raft release check release.json shop:Shop --running --context prod
raft release check release.json shop:Shop --accept Order.price --json
""".splitlines()
