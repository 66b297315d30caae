"""Decides when a leader transfers its leadership, and to which voter.

Raft elects any voter with an up-to-date log, even a voter that serves clients badly. This package
corrects that afterwards. `successors` ranks the voters, and each other module has one reason for a
transfer: slowness, a fault, unapplied entries, or another voter's priority.
"""
