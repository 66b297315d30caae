"""Generated SQL: the SQLite machine against plain `sqlite3`, and nodes against each other.

`expressions` and `statements` write a program from a seed. `model` runs it in plain `sqlite3`,
`nodes` on replicas with different histories, and `world` compares them. `tools` checks the load and
the dump with the database that results.
"""
