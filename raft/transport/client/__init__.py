"""The client's end of a connection. `boxes` and the modules of rules import no Twisted."""
