"""The seed disk that configures a guest at its first start."""
