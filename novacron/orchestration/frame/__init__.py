"""What all wings use."""
