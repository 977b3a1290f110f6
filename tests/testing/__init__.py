"""Tests of the pytest fixtures that hraftd offers."""
