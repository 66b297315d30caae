"""The write-ahead log: `log` is its interface, `writer` appends, and `recovery` reads it back."""
