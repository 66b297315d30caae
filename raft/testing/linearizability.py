"""The public import path of the checker of histories."""

from raft.tools.checker.linearizability import KEY_VALUE, MODELS, Model, Report, Verdict, check

__all__ = ["KEY_VALUE", "MODELS", "Model", "Report", "Verdict", "check"]
