"""Laws for the layers above the store, over generated histories in virtual time."""
