"""
The manual's promises, and the checks of what users saw against them.

:mod:`.promises` lists them. A :mod:`.timeline` holds every state of a cluster, and
the :mod:`.history` holds every request that users have made. :mod:`.writes` and
:mod:`.watches` compare the two, and :mod:`.availability` judges how long calls took.
"""
