"""
An operator gets a message, does just what it says, and ends with a healthy cluster.

These tests run complete nodes in virtual time. Advice that needs real processes is in
``tests/integration/test_following_advice.py``, and the simulator's operator follows the
messages of a botched recovery.
"""
