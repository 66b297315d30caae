"""The JSON API under `/v1/`: writes and reads over HTTP, for programs in any language."""
