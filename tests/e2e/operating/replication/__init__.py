"""Raft on real processes, with slow links, lost logs and restores."""
