"""
The commands that talk to a running cluster, through :class:`hraftd.client.Client`.

They are in :mod:`.keys`, :mod:`.members` and :mod:`.backup`. :mod:`.survey` finds the
cluster that their endpoints belong to. :mod:`.shell` runs each line of its input as a
command, and splits it with :mod:`.tokenizer`.
"""
