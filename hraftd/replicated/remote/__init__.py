"""Both sides of a call from a program that is not a member."""
