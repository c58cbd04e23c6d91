"""Accepts connections within a budget, and drops those whose other side is gone or stuck."""
