"""The engine of `Durable`: only the leader runs a command, and the log holds the changed rows.

`machine` is what every node runs. It stores bytes, and needs no code of the class. `running` is
what the leader runs, on a copy of the state. `raft.replica.chain` has the rules for that.

Each folder imports only those above it in this list:

    reader       reads the application's code
    values       converts keys, rows, arguments and results
    state        holds the replicated bytes
    rows         has the fields, and the rows of one call
    schema       compares the types of releases
    queues       has the jobs
    methods      describes commands and queries
    indexes      builds and maintains indexes
    timers       has timers, schedules and passes
    serving      makes the object whose methods are called
    sharing      finds the queries that can begin again
    migrations   converts the rows for a new version
    callers      serves the callers of other releases
    running      runs the calls
"""
