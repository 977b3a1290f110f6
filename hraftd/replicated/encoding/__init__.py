"""Encodes values exactly, and describes what a program can see in them."""
