"""``novacron backup files``: list and save single files. All names and contents are a guest's."""
