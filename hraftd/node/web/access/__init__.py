"""Who may make a request, and the record of what they did."""
