"""The replicated state as bytes: rows, their pending changes, and the entries of indexes."""
