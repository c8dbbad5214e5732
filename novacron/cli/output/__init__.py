"""Human-readable output: tables, progress and errors."""
