"""Runs, watches and interrupts the calls of a `Durable` class, so that a bad one fails alone.

    calls       one running call, and the exception that ends it
    libraries   tells the application's modules from those of libraries
    watch       decides when a call in the reactor's thread is interrupted
    signals     delivers that interrupt
    memory      notices a call that is about to fill the memory
    threads     runs long queries and migrations in other threads
    placement   decides which queries those are
    pauses      refuses the calls that keep blocking or crashing the node
    crashes     tells the next process in which call this one has ended

Nothing here is replicated, and nothing here touches a hand-written state machine.
"""
