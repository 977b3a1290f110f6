"""
Tests of the pages in a real browser.

They need Chromium (``apt-get install chromium``) and the packages in ``hraftd[slow]``,
and are skipped without them. With ``PICTURES=DIRECTORY`` they save screenshots there.
"""
