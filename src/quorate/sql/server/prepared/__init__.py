"""Watches prepared transactions, which stop all writes, and ends those of dead processes."""
