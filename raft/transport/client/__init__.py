"""The client's end of a connection. `boxes` and `retry_rules` import no Twisted."""
