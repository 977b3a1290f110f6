"""The wire versions, which number what nodes may send each other and put in the log."""

#: The first release of hraftd that speaks each wire version. Everything else derives
#: the newest version from this table.
RELEASES = {1: "0.1.0", 2: "0.2.0", 3: "0.3.0", 4: "0.4.0", 5: "0.8.0"}
