"""Calls and bulk data over links with a long round trip."""
