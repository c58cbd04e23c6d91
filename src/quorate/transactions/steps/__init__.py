"""Calls the functions and services of transactions: tries, timeouts, and repeated requests."""
