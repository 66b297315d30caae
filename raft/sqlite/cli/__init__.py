"""raft sql: the replicated SQLite database from the command line."""

EXAMPLES = """\
raft sql run "SELECT name, price FROM item WHERE name = ?" --text pen
raft sql run "SELECT shop, sum(amount) FROM sale GROUP BY shop" --timeout 60 --json
raft sql load shop.db
raft sql load shop.sql --replace --yes --cluster shop
raft sql dump > shop.sql
raft sql dump --database shop.db
""".splitlines()
