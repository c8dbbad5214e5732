"""Tables, progress and errors as people read them."""
