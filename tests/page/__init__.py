"""
Tests of the pages in a real browser.

They need Chromium (``apt-get install chromium``) and the packages in ``hraftd[slow]``,
and are skipped without them. With ``PICTURES=DIRECTORY`` they save screenshots there.

With ``FIREFOX=/usr/bin/firefox-esr`` they use Firefox. Firefox 153 works with
Playwright 1.63, but lacks a command that Playwright 1.66 needs.
"""
