"""Plugins of pytest with the rules that hold for every test."""
