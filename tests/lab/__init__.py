"""Tests of the laboratory, which ``hraftd dev`` opens in a browser."""
