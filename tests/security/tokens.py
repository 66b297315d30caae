"""Tokens for the tests of roles."""

from __future__ import annotations

from raft.security.access import hashed

TOKEN = "canary-token-of-enough-letters"

TOKENS = f'[tokens]\n"writer/ci" = "{hashed(TOKEN.encode())}"\n'
