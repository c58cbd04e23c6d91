"""Brings groups back that have lost their majority: `online`, or `offline` with the whole cluster.

Both take the copy that Raft would elect, with all entries of its log, committed or not.
"""
