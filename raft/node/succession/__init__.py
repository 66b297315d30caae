"""The choice of the next leader, and the rules by which a leader gives up its leadership.

`successors` ranks the voters. The other modules each have one reason for a transfer: slowness, a
fault, a backlog, or another voter's priority. The core runs the elections.
"""
