"""Fault injection into real nodes."""
