"""The web page: its files, and the sessions of browsers. All else it asks of the table of operations."""
